"""`minibroker serve`: runs a broker as a server until it receives a signal.

Once it accepts connections, it prints a `ready` line to standard output, plus one line each for
`--mqtt` and `--management`. Logs and errors go to standard error.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ..broker.broker import Broker
from ..errors import LogCorrupt, LogError, LogLocked
from ..server import Server
from ..server.hosting import new_event_loop, report_loop_errors
from ..server.settings import OPTIONS, OptionError, profile_of, server_settings_of
from ..shared import ServingLock, take_over
from . import logging_setup
from .accounts import accounts_of, apply_accounts
from .listeners import Listeners, open_http
from .memory import MemoryLimit
from .options import collect, unknown_variable_warnings
from .processes import SIGHUP, STOP_SIGNALS, Parent, ReadyFile, on_signal, remove_signal_handler
from .startup import prepare

if TYPE_CHECKING:
    from .kit import BrokerUnderTest

CLOSE_TIMEOUT = 2.5
"""Seconds that clients get to respond at shutdown, so that shutdown takes less than five in all."""
READY_INTERVAL = 0.5
"""Seconds between checks of the broker's blocked state, for the ready file."""
SWITCH_INTERVAL = 0.001
"""Seconds that the event loop waits for the GIL after each system call while the storage or clock
thread is computing. Python's default is 5 ms.
"""
LOOPS = {"auto": None, "asyncio": False, "uvloop": True}
logger = logging.getLogger("minibroker.serve")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `minibroker serve`, which are defined in `OPTIONS`."""
    parser.description = (
        "Run a broker server. Once it accepts connections, it prints one line to standard "
        "output, such as: ready amqp://127.0.0.1:5672. Logs go to standard error."
    )
    parser.epilog = (
        "Every option can also be set as an environment variable, such as MINIBROKER_PORT, "
        "or in the --config file. SIGTERM or SIGINT stops the broker; SIGHUP reloads "
        "certificates and users. Exit status: 0 after a signal, 1 after a second signal, 2 "
        "if the broker cannot start."
    )
    for option in OPTIONS:
        name = f"--{option.name}"
        if option.flag:
            parser.add_argument(name, action="store_const", const="yes", help=option.help)
            continue
        value = option.default
        shown = ",".join(value) if isinstance(value, frozenset | tuple) else value
        default = "" if value is None else f" (default: {shown})"
        parser.add_argument(
            name,
            action="append" if option.repeatable else "store",
            metavar=option.metavar,
            help=(option.help + default).replace("%", "%%"),
        )
    parser.add_argument(
        "--config",
        metavar="FILE",
        help="a TOML file with these options, or a rabbitmq.conf file or its directory",
    )
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    try:
        values = collect(vars(options), os.environ)
        try:
            loop = new_event_loop(LOOPS[values["loop"]])
        except ImportError as error:
            raise OptionError(f"--loop: {error}") from None
        logging_setup.set_up(values["log-level"], values["log-format"])
        for text in [*unknown_variable_warnings(os.environ), *values["notes"]]:
            logger.warning("%s", text)
        return BrokerProcess(vars(options), values).run(loop)
    except OptionError as error:
        print(f"minibroker: {error}", file=sys.stderr)
        return 2


def _tune_garbage_collector() -> None:
    """Make full garbage collections rare.

    Messages create no reference cycles, yet scanning a million of them takes 0.1 s. Cycles left by
    connections are still collected, only later. The young generations stay small, because every
    client waits while they are scanned.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 2, 25)


class BrokerProcess:
    """One run of `minibroker serve`. Any startup failure raises `OptionError`."""

    def __init__(self, given: Mapping[str, Any], values: dict[str, Any]) -> None:
        """Prepare the run. `given` is the raw command line, `values` the result of `collect`."""
        for name in ("clock", "control"):
            if not values["test"] and values[name] not in {None, "system"}:
                raise OptionError(
                    f"--{name} requires --test; use it only for tests, because any client "
                    "that can reach a test broker has full control over it"
                )
        self._given = given
        self._values = values
        self._listeners = Listeners(values)
        self._memory = MemoryLimit(values["memory-limit"])
        self._parent = Parent(values["parent-pid"]) if values["parent-pid"] else None
        self._ready = ReadyFile(values["ready-file"]) if values["ready-file"] else None
        self._kit: BrokerUnderTest | None = None
        """The test broker, with `--test`."""
        self._serving_lock: ServingLock | None = None
        self._stopping = asyncio.Event()
        self._reload_pending = False
        """Whether SIGHUP arrived during startup, before a reload was possible."""

    def run(self, loop: asyncio.AbstractEventLoop) -> int:
        """Serve until a signal arrives, and return the exit status."""
        # Until the broker is ready, a signal exits immediately: nothing has been confirmed yet.
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: os._exit(0))
        if SIGHUP is not None:
            signal.signal(SIGHUP, self._defer_reload)
        status = 0
        with asyncio.Runner(loop_factory=lambda: loop) as runner, ExitStack() as locks:
            broker = self._open_broker(locks)
            try:
                prepare(broker, self._values)
                with self._memory.enforce(broker.model):
                    runner.run(self._serve(broker))
            finally:
                try:
                    broker.close()
                except LogError as error:
                    logger.error("could not write durable data: %s", error)  # noqa: TRY400 -- no traceback
                    status = 1
        return status

    def _open_broker(self, locks: ExitStack) -> Broker:
        """Open the broker, converting a failure to an `OptionError` that suggests a remedy.

        `locks` must be exited after the broker has closed.
        """
        values, data = self._values, self._values["data"]
        try:
            if values["test"]:
                # Importing the test kit takes 50 ms, so it is done only when needed.
                from .kit import BrokerUnderTest  # noqa: PLC0415 -- see above

                self._kit = BrokerUnderTest(values, self._memory.counted)
                return self._kit.broker
            if data is not None:
                with suppress(OSError):  # reported by `Broker` or `_share`
                    self._serving_lock = locks.enter_context(take_over(data))
            profile, limit = profile_of(values), self._memory.counted
            return Broker(profile=profile, memory_limit=limit, data=data, fsync=values["fsync"])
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

    async def _serve(self, broker: Broker) -> None:
        """Open the listeners, announce readiness and wait for a stop signal."""
        loop, kit = asyncio.get_running_loop(), self._kit
        report_loop_errors(loop, broker.model.on_error)
        server = Server(broker, server_settings_of(self._values), own_loop=True)
        await self._listeners.open(server)
        for number in STOP_SIGNALS:
            on_signal(loop, number, partial(self._signalled, number))
        if SIGHUP is not None:
            on_signal(loop, SIGHUP, partial(self._reload, broker))
        if self._reload_pending:
            self._reload(broker)
        if self._parent is not None:
            self._parent.watch(loop, self._parent_ended)
        control = None if kit is None else kit.open_control(server)
        urls = {
            "control": None if control is None else control.url,
            **open_http(broker, self._values, None if kit is None else kit.control),
        }
        if broker.directory is not None:
            self._share(broker, server)
        _tune_garbage_collector()
        sys.setswitchinterval(SWITCH_INTERVAL)
        try:
            self._announce(server, broker, urls)
            await self._stopping.wait()
        finally:
            if self._ready is not None:
                self._ready.remove()
            if control is not None:
                control.close()
        await server.close(CLOSE_TIMEOUT if kit is None else kit.close_timeout)

    def _share(self, broker: Broker, server: Server) -> None:
        """Accept the clients of the data directory. A failure does not affect the other clients."""
        try:
            broker.share(server.settings, lock=self._serving_lock)
        except (LogError, OSError) as error:
            logger.warning("cannot share %s with other processes: %s", broker.directory, error)
        else:
            logger.info("sharing %s with processes that may write it", broker.directory)

    def _announce(self, server: Server, broker: Broker, urls: Mapping[str, str | None]) -> None:
        control, management = urls["control"], urls["management"]
        if self._ready is not None:
            content: dict[str, object] = {
                "pid": os.getpid(),
                "url": server.url,
                "native_url": server.native_url,
                "urls": server.urls,
                "native_urls": server.native_urls,
                "mqtt": next(iter(server.mqtt_urls), None),
                **urls,
                "blocked": broker.blocked,
            }
            self._ready.write(content)
            self._refresh_ready_file(self._ready, broker, content)
        if control is not None:
            logger.info(
                "test control endpoint on %s", control, extra={"fields": {"control": control}}
            )
        print(f"ready {server.url}", flush=True)
        for url in server.mqtt_urls[:1]:
            print(f"mqtt {url}", flush=True)
        if management is not None and self._values["management"] is not None:
            print(f"management {management}", flush=True)
        elif management is not None:  # a script that did not pass --management expects one line
            logger.info("management %s", management)
        self._memory.log()
        logger.info("Server startup complete")  # RabbitMQ's log line, which some tools wait for.
        logger.info("ready on %s", ", ".join(server.urls), extra={"fields": {"urls": server.urls}})

    def _refresh_ready_file(
        self, ready: ReadyFile, broker: Broker, content: dict[str, object]
    ) -> None:
        """Keep the `blocked` field of the ready file up to date. Reschedules itself."""
        if self._stopping.is_set():
            return
        blocked = broker.blocked
        if blocked != content["blocked"]:
            with suppress(OptionError):  # the disk may be full; the next check retries
                ready.write({**content, "blocked": blocked})
                content["blocked"] = blocked
        asyncio.get_running_loop().call_later(
            READY_INTERVAL, self._refresh_ready_file, ready, broker, content
        )

    # -- Signals

    def _defer_reload(self, *_: object) -> None:
        self._reload_pending = True

    def _signalled(self, number: signal.Signals) -> None:
        if self._stopping.is_set():
            os._exit(1)  # both signals arrived in the same event-loop iteration
        self._stop(number.name, {"signal": number.name})

    def _parent_ended(self) -> None:
        if not self._stopping.is_set():
            pid = self._values["parent-pid"]
            self._stop(f"process {pid} has exited", {"parent": pid})

    def _stop(self, reason: str, fields: Mapping[str, object]) -> None:
        loop = asyncio.get_running_loop()
        for each in STOP_SIGNALS:
            # The event loop cannot handle a second signal while durable data is being flushed.
            remove_signal_handler(loop, each)
            signal.signal(each, lambda *_: os._exit(1))
        logger.info("%s: stopping", reason, extra={"fields": fields})
        self._stopping.set()

    def _reload(self, broker: Broker) -> None:
        """Reload the certificates and users. On an error, log it and keep the previous ones."""
        self._listeners.reload()
        before = [account.name for account in accounts_of(self._values)]
        try:
            values = collect(self._given, os.environ)
            apply_accounts(broker, accounts_of(values), before)
        except OptionError as error:
            logger.error("could not reload users, keeping the current ones: %s", error)  # noqa: TRY400 -- no traceback
            return
        users = {name: values[name] for name in ("user", "users")}
        self._values = self._values | users
        if changed := [
            name for name in values if name != "notes" and values[name] != self._values[name]
        ]:
            logger.warning("changes that need a restart are not in effect: %s", ", ".join(changed))
        logger.info("reloaded users")
