"""The process of `minibroker serve`: opens the broker and its listeners, and handles signals."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TextIO

from ..broker.broker import Broker
from ..broker.preloading import preload_server
from ..common.descriptors import raise_open_file_limit
from ..errors import LogCorrupt, LogError, LogLocked
from ..history.message_history import DEFAULT_LIMIT
from ..management.hosted_app import ensure_installed
from ..model.floating_tag import FloatingTag
from ..model.users import GUEST
from ..processes.signals import SIGHUP, STOP_SIGNALS, on_signal, remove_signal_handler
from ..server import Server
from ..server.hosting import new_event_loop, report_loop_errors
from ..server.protocols import MANAGEMENT, PROTOCOLS
from ..shared import ServingLock, take_over
from . import logging_setup
from .accounts import apply_accounts, delete_removed_users
from .config import ServeConfig
from .listeners import Listeners, addresses_of, ready_lines
from .memory import MemoryLimit
from .option_error import OptionError
from .options import check_variable_names, collect, ensure_storage_is_chosen
from .ports import ports_of
from .startup import prepare
from .supervision import Parent, ReadyFile

if TYPE_CHECKING:
    from .kit import BrokerUnderTest

CANNOT_START = 2
CLOSE_TIMEOUT = 2.5
"""Seconds that clients get to respond at shutdown, so that shutdown takes less than five in all."""
READY_INTERVAL = 0.5
"""Seconds between updates of the ready file while publishers are blocked."""
SWITCH_INTERVAL = 0.001
"""Seconds that the event loop waits for the GIL after each system call while the storage or clock
thread is computing. Python's default is 5 ms.
"""
LOOPS = {"auto": None, "asyncio": False, "uvloop": True}
logger = logging.getLogger("minibroker.serve")


class NodeManager(Protocol):
    """Performs the operations of RabbitMQ's tools on a process with a `--ctl-dir`."""

    waiting_for_exit: list[int]
    """The descriptors of the tools that wait until the node has exited."""

    def load_state(self) -> None:
        """Restore the state of a restarted in-memory broker. Raises `OptionError`."""

    def running(self) -> AbstractAsyncContextManager[None]:
        """Open the broker's ports, and accept the tools until the context exits."""
        ...

    def save_state(self) -> None:
        """Save an in-memory broker that `rabbitmq-server` may start again. Raises `OptionError`."""

    def close(self) -> None:
        """Release the node's name."""


type Manage = Callable[[BrokerProcess], NodeManager]


def serve(given: Mapping[str, Any], manage: Manage) -> int:
    """Serve until a signal arrives, and return the exit status. `collect` describes `given`."""
    try:
        config = collect(given, os.environ)
        ensure_storage_is_chosen(config)
        loop = set_up_process(config, os.environ)
        return BrokerProcess(given, config).run(loop, manage)
    except OptionError as error:
        print(f"minibroker: {error}", file=sys.stderr)
        return CANNOT_START


def set_up_process(
    config: ServeConfig, environment: Mapping[str, str], log: TextIO | None = None
) -> asyncio.AbstractEventLoop:
    """Set up logging, log the warnings, and return a new event loop. Raises `OptionError`."""
    try:
        loop = new_event_loop(LOOPS[config.loop], durable=bool(config.data))
    except ImportError as error:
        raise OptionError(f"--loop: {error}") from None
    logging_setup.set_up(config.log_level, config.log_format, log)
    for text in [*check_variable_names(environment), *config.notes]:
        logger.warning("%s", text)
    return loop


def _tune_garbage_collector() -> None:
    """Make full garbage collections rare.

    Messages create no reference cycles, yet scanning a million of them takes 0.1 s. Cycles left by
    connections are still collected, only later. The young generations stay small, because every
    client waits while they are scanned.
    """
    gc.unfreeze()  # the broker that `rabbitmqctl stop_app` has replaced
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 2, 25)


def _history_limit(config: ServeConfig) -> int:
    """Return `--history`, which defaults to 0 if no HTTP API could show the history."""
    if config.history is not None:
        return config.history
    if not config.serves(MANAGEMENT):
        return 0
    try:
        ensure_installed()
    except ImportError:
        return 0
    return DEFAULT_LIMIT


def _check_combinations(config: ServeConfig) -> None:
    if not config.test and (config.clock != "system" or config.control is not None):
        raise OptionError(
            f"--{'control' if config.clock == 'system' else 'clock'} requires --test; use it only "
            "for tests, because any client that can reach a test broker has full control over it"
        )
    if config.drop_oldest and config.disk_limit is None:
        raise OptionError("--drop-oldest requires --disk-limit")
    limits = {"disk-limit": config.disk_limit, "disk-free-limit": config.disk_free_limit}
    for name, limit in limits.items():
        if limit is not None and config.data is None:
            logger.warning("%s has no effect without --data", name)


class BrokerProcess:
    """One run of `minibroker serve`. Any startup failure raises `OptionError`."""

    def __init__(self, given: Mapping[str, Any], config: ServeConfig) -> None:
        """Prepare the run. `given` is the raw command line, from which a reload starts."""
        _check_combinations(config)
        self.given = given
        self.config = self._configured = config
        """The settings in effect. With `--ctl-dir`, they follow the bound ports and the plugins."""
        self.listeners: Listeners
        self.broker: Broker
        self.server: Server | None = None
        """The server, or `None` while the broker does not accept clients."""
        self.kit: BrokerUnderTest | None = None
        """The test broker, with `--test`."""
        self.control_url: str | None = None
        self._memory = MemoryLimit(config.memory_limit)
        # When process 1 exits, its container ends with all processes in it.
        self._parent = (
            Parent(config.parent_pid) if config.parent_pid and config.parent_pid != 1 else None
        )
        self._ready = ReadyFile(config.ready_file) if config.ready_file else None
        self._ready_content: dict[str, object] | None = None
        self._node: NodeManager | None = None
        """The target of the RabbitMQ tools, with `--ctl-dir`."""
        self._serving_lock: ServingLock | None = None
        self._while_open = ExitStack()
        """Exited after the broker has closed."""
        self._while_listening = ExitStack()
        """Exited before the server closes."""
        self._stopping = asyncio.Event()
        self._status = 0
        self._reload_pending = False
        """Whether SIGHUP arrived during startup, before a reload was possible."""

    def run(self, loop: asyncio.AbstractEventLoop, manage: Manage) -> int:
        """Serve until a signal arrives, and return the exit status."""
        raise_open_file_limit()
        # Until the broker is ready, a signal exits immediately: nothing has been confirmed yet.
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: os._exit(0))
        if SIGHUP is not None:
            signal.signal(SIGHUP, self._defer_reload)
        if self.config.preload:
            preload_server()
        return self._run_in(loop, manage)

    def _run_in(self, loop: asyncio.AbstractEventLoop, manage: Manage) -> int:
        with asyncio.Runner(loop_factory=lambda: loop) as runner, ExitStack() as stack:
            if self.config.ctl_dir is not None:
                self._node = stack.enter_context(closing(manage(self)))
            self.open_broker()
            try:
                if self._node is not None:
                    self._node.load_state()
                prepare(self.broker, self.config)
                runner.run(self._serve())
                if self._node is not None and (self._parent is None or self._parent.alive()):
                    self._node.save_state()
            finally:
                try:
                    self.close_broker()
                except LogError as error:
                    logger.error("could not write durable data: %s", error)  # noqa: TRY400 -- no traceback
                    self._status = 1
        return self._status

    # -- The broker

    def open_broker(self) -> None:
        """Open the broker, at the start or after `close_broker`. Raises `OptionError`."""
        with ExitStack() as locks:
            self.broker = self._open_broker(locks)
            config = self.config
            self.broker.require_disk_limits(
                config.disk_limit, config.disk_free_limit, config.drop_oldest
            )
            if image := config.floating_image:
                model = self.broker._model
                model.floating_tag = FloatingTag(
                    image, config.profile, config.newest_profile, model.on_warning
                )
            self._while_open = locks.pop_all()

    def close_broker(self) -> None:
        """Close the broker with its HTTP endpoints. Raises `LogError` if data was not written."""
        with self._while_open:
            try:
                self.broker.close()
            except AssertionError as error:  # with `--test`, a fault never fired
                logger.error("%s", error)  # noqa: TRY400 -- no traceback
                self._status = 1

    def _open_broker(self, locks: ExitStack) -> Broker:
        """Open the broker, converting a failure to an `OptionError` that suggests a remedy.

        `locks` must be exited after the broker has closed.
        """
        config, data = self.config, self.config.data
        try:
            if config.test:
                # Importing the test kit takes 50 ms, so it is done only when needed.
                from .kit import BrokerUnderTest  # noqa: PLC0415 -- see above

                clock = None if self.kit is None else self.kit.broker.clock
                self.kit = BrokerUnderTest(config, self._memory.counted, clock)
                return self.kit.broker
            if data is not None:
                with suppress(OSError):  # reported by `Broker` or `_share`
                    self._serving_lock = locks.enter_context(take_over(data))
            return Broker(
                profile=config.profile,
                memory_limit=self._memory.counted,
                data=data,
                fsync=config.fsync,
                history=_history_limit(config),
            )
        except LogLocked as error:
            raise OptionError(
                f"{error}; stop the other broker first, or use a different --data directory"
            ) from None
        except LogCorrupt as error:
            hint = (
                f"run `minibroker log check {data}` for details and `minibroker log repair "
                f"{data}` to repair it"
            )
            raise OptionError(f"{data} is corrupt: {error}; {hint}") from None
        except LogError as error:
            raise OptionError(f"{data}: {error}") from None
        except OSError as error:
            raise OptionError(f"{data} cannot be used: {error.strerror or error}") from None

    # -- The listeners

    async def _serve(self) -> None:
        """Open the listeners, announce readiness and wait for a stop signal."""
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self.stop_listening)
            if self._node is None:
                await self.listen()
            else:
                await stack.enter_async_context(self._node.running())
            self._on_ready()
            await self._stopping.wait()

    def _on_ready(self) -> None:
        loop = asyncio.get_running_loop()
        for number in STOP_SIGNALS:
            on_signal(loop, number, partial(self._signalled, number))
        if SIGHUP is not None:
            on_signal(loop, SIGHUP, self._reload)
        if self._reload_pending:
            self._reload()
        if self._parent is not None:
            self._parent.watch(loop, self._parent_ended)
        sys.setswitchinterval(SWITCH_INTERVAL)
        self.write_ready_file()
        self._announce()

    async def listen(self) -> None:
        """Open all ports. Raises `OptionError`, after which `stop_listening` must be called."""
        broker, kit = self.broker, self.kit
        report_loop_errors(asyncio.get_running_loop(), broker._model.on_error)
        self._while_open.enter_context(self._memory.enforce(broker._model))
        if broker._message_history is not None and kit is None:
            broker._message_history.fit_into(self._memory.process_limit)
        self.server = server = Server(broker, self.config.settings, own_loop=True)
        self.listeners = Listeners(broker, server, None if kit is None else kit.control)
        for protocol in PROTOCOLS:
            if protocol is MANAGEMENT and kit is not None:  # the web UI uses the control endpoint
                control = kit.open_control(server)
                self._while_listening.callback(control.close)
                self.control_url = control.url
            await self.listeners.open(self.config, protocol)
        if broker.directory is not None:
            self._share(broker, server)
        _tune_garbage_collector()

    async def stop_listening(self) -> None:
        """Close the messaging ports and their connections, if they are open."""
        server, self.server = self.server, None
        if self._ready is not None:
            self._ready.remove()
        self._while_listening.close()
        if server is not None:
            await server.close(CLOSE_TIMEOUT if self.kit is None else self.kit.close_timeout)

    def _share(self, broker: Broker, server: Server) -> None:
        """Accept the clients of the data directory. A failure does not affect the other clients."""
        try:
            broker.share(server.settings, lock=self._serving_lock)
        except (LogError, OSError) as error:
            logger.warning("cannot share %s with other processes: %s", broker.directory, error)
        else:
            logger.info("sharing %s with processes that may write it", broker.directory)

    # -- Announcements

    def _announce(self) -> None:
        server, control, management = self.server, self.control_url, self.listeners.url(MANAGEMENT)
        assert server is not None
        if control is not None:
            logger.info(
                "test control endpoint on %s", control, extra={"fields": {"control": control}}
            )
        lines = ready_lines(self._configured, addresses_of(self.listeners, control))
        print("".join(f"{each}\n" for each in lines), end="", flush=True)
        self._log_web_ui(management)
        self._memory.log()
        logger.info("Server startup complete")  # RabbitMQ's log line, which some tools wait for.
        logger.info("ready on %s", ", ".join(server.urls), extra={"fields": {"urls": server.urls}})

    def _log_web_ui(self, url: str | None) -> None:
        """Log the web UI's address, and the login if it is the well-known default."""
        if url is not None:
            logger.info("management %s (web UI and HTTP API)", url)
        users = self.broker.users
        is_configured = any(account.name == GUEST for account in self.config.accounts)
        if "internal" not in self.config.settings.auth_backends:
            return
        if not is_configured and users.exists(GUEST) and users.verify(GUEST, GUEST.encode()):
            scope = " (from this machine only)" if GUEST in users.loopback else ""
            logger.info("default login: guest/guest%s", scope)

    def write_ready_file(self) -> None:
        """Write the current addresses to the ready file, if there is one. Raises `OptionError`."""
        if self._ready is None or self.server is None:
            return
        is_watched = self._ready_content is not None
        self._ready_content = {
            "pid": os.getpid(),
            **addresses_of(self.listeners, self.control_url),
            "ports": ports_of(self.broker._listeners),
            "blocked": self.broker.blocked,
        }
        self._ready.write(self._ready_content)
        if not is_watched:
            self._refresh_ready_file()

    def _refresh_ready_file(self) -> None:
        """Keep the `blocked` field of the ready file up to date. Reschedules itself."""
        if self._stopping.is_set():
            return
        ready, content = self._ready, self._ready_content
        if ready and content and self.server and self.broker.blocked != content["blocked"]:
            with suppress(OptionError):  # the disk may be full; the next check retries
                changed = {**content, "blocked": self.broker.blocked}
                ready.write(changed)
                self._ready_content = changed
        loop, model = asyncio.get_running_loop(), self.broker._model

        def refresh_soon() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._refresh_ready_file)

        with model.lock:
            if self.broker.blocked or (self._ready_content or {}).get("blocked"):
                loop.call_later(READY_INTERVAL, self._refresh_ready_file)
            else:
                model.on_next_block = refresh_soon

    # -- Signals

    def _defer_reload(self, *_: object) -> None:
        self._reload_pending = True

    def _signalled(self, number: signal.Signals) -> None:
        if self._stopping.is_set():
            os._exit(1)  # both signals arrived in the same event-loop iteration
        self.stop(number.name, {"signal": number.name})

    def _parent_ended(self) -> None:
        if not self._stopping.is_set():
            pid = self.config.parent_pid
            self.stop(f"process {pid} has exited", {"parent": pid})

    def stop(self, reason: str, fields: Mapping[str, object], status: int = 0) -> None:
        """Begin an orderly shutdown with an exit status, and log the reason with these fields."""
        self._status = status
        loop = asyncio.get_running_loop()
        for each in STOP_SIGNALS:
            # The event loop cannot handle a second signal while durable data is being flushed.
            remove_signal_handler(loop, each)
            signal.signal(each, lambda *_: os._exit(1))
        logger.info("%s: stopping", reason, extra={"fields": fields})
        self._stopping.set()

    def _reload(self) -> None:
        """Reload the certificates and users. On an error, log it and keep the previous ones."""
        self.listeners.reload()
        try:
            config = collect(self.given, os.environ)
            apply_accounts(self.broker, config.accounts)
            if config.has_toml_file:
                delete_removed_users(self.broker, config.accounts)
        except OptionError as error:
            logger.error("could not reload users, keeping the current ones: %s", error)  # noqa: TRY400 -- no traceback
            return
        self.config = replace(self.config, accounts=config.accounts)
        if changed := replace(self._configured, accounts=config.accounts).differences(config):
            logger.warning("changes that need a restart are not in effect: %s", ", ".join(changed))
        logger.info("reloaded users")
