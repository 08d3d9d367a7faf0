"""`minibroker serve`: a broker on sockets, until a signal ends it.

Standard output gets a line when it accepts connections, and one that says where its HTTP API is;
logs and errors go to standard error.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from ..broker.broker import Broker
from ..errors import LogDamaged, LogError, LogLocked
from ..server import Server, ServerSettings
from ..server.hosting import new_event_loop, tell_failures
from ..server.settings import OPTIONS, OptionError, profile_of
from . import logs
from .accounts import Account, accounts_of, apply_accounts
from .listeners import Listeners, open_management, open_metrics
from .options import collect, unread
from .processes import SIGHUP, Parent, ReadyFile, forget_signal, on_signal

if TYPE_CHECKING:
    from .kit import KitBroker

T = TypeVar("T")

PATIENCE = 2.5
"""Seconds that clients have to answer when the broker stops: all of it takes less than five."""
LOOK = 0.5
"""Seconds between two looks whether messages are taken, for the ready file."""
SWITCH = 0.001
"""Seconds that the loop waits for the interpreter after each call of the system, while the log's
thread or the clock's computes. Python's own are 5 ms."""
LOOPS = {"auto": None, "asyncio": False, "uvloop": True}
logger = logging.getLogger("minibroker.serve")


class _Stop(Exception):
    """It cannot start: one line for standard error."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The options of the command, which are those of `OPTIONS`."""
    parser.description = (
        "A broker on a socket. When it accepts connections it says so in one line on standard "
        "output: ready amqp://127.0.0.1:5672. Logs go to standard error."
    )
    parser.epilog = (
        "Each option may stand in the environment as MINIBROKER_PORT and so on, or in the file "
        "given by --config. SIGTERM and SIGINT end it, SIGHUP reads certificates and users again. "
        "Exit status: 0 after a signal, 1 after a second one, 2 if it cannot start."
    )
    for option in OPTIONS:
        name = f"--{option.name}"
        if option.flag:
            parser.add_argument(name, action="store_const", const="yes", help=option.help)
            continue
        value = option.default
        shown = ", ".join(value) if isinstance(value, frozenset) else value
        default = "" if value is None else f" (default: {shown})"
        parser.add_argument(
            name,
            action="append" if option.several else "store",
            metavar=option.metavar,
            help=(option.help + default).replace("%", "%%"),
        )
    parser.add_argument(
        "--config",
        metavar="FILE",
        help="a TOML file with these options, or a RabbitMQ's: rabbitmq.conf or its directory",
    )
    parser.set_defaults(run=lambda options: run_serve(vars(options)))


def run_serve(given: Mapping[str, Any]) -> int:
    """Serve until a signal comes, and give the exit status. `given` is as for `options.collect`."""
    try:
        values = collect(given, os.environ)
        settings = ServerSettings(
            channel_max=values["channel-max"],
            frame_max=values["frame-max"],
            heartbeat=values["heartbeat"],
            handshake_timeout=values["handshake-timeout"],
            anonymous_user=values["anonymous-user"],
        )
        loop = _loop(values["loop"])
        logs.set_up(values["log-level"], values["log-format"])
        for text in [*unread(os.environ), *values["notes"]]:
            logger.warning(text)
        process = Process(given, values, settings)
        process.watch_start()
        return _with_broker(process, loop)
    except (OptionError, _Stop) as error:
        print(f"minibroker: {error}", file=sys.stderr)
        return 2


def _loop(name: str) -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        loop = new_event_loop(LOOPS[name])
    except ImportError as error:
        raise OptionError(f"--loop: {error}") from None
    return lambda: loop


def _with_broker(process: Process, loop: Callable[[], asyncio.AbstractEventLoop]) -> int:
    with asyncio.Runner(loop_factory=loop) as runner:
        broker = process.make_broker()
        try:
            process.prepare(broker)
            runner.run(process.serve(broker))
        finally:
            whole = _close(broker)
    return 0 if whole else 1


def _close(broker: Broker) -> bool:
    try:
        broker.close()
    except LogError as error:
        logger.error("what is durable could not be written: %s", error)  # noqa: TRY400 -- it says all
        return False
    return True


def _opened(values: Mapping[str, Any], open_broker: Callable[[], T]) -> T:
    """What opens a broker, with errors that say what to do."""
    try:
        return open_broker()
    except LogLocked as error:
        raise _Stop(f"{error}; end that one first, or take another --data") from None
    except LogDamaged as error:
        look = f"`minibroker log check {values['data']}` tells more, `repair` mends it"
        raise _Stop(f"{values['data']} is damaged: {error}; {look}") from None
    except LogError as error:
        raise _Stop(f"{values['data']}: {error}") from None
    except OSError as error:
        raise _Stop(f"{values['data']} cannot be used: {error.strerror or error}") from None


def _broker(values: Mapping[str, Any]) -> Broker:
    return Broker(
        profile=profile_of(values),
        memory_limit=values["memory-limit"],
        data=values["data"],
        fsync=values["fsync"],
    )


def _spare_the_collector() -> None:
    """Messages make no cycles: looking for some in a million of them takes 0.1 s, and finds none.

    What connections leave behind is still found, only later. The young generations stay small, as
    every client waits while they are walked.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 2, 25)


def _ensure_test(values: Mapping[str, Any]) -> None:
    for name in ("clock", "control"):
        if not values["test"] and values[name] not in {None, "system"}:
            raise OptionError(
                f"--{name} is for tests alone: whoever reaches such a broker may do everything to "
                "it; give --test, too"
            )


class Process:
    """One run of the command."""

    def __init__(
        self, given: Mapping[str, Any], values: dict[str, Any], settings: ServerSettings
    ) -> None:
        """Raises OptionError for a parent that is gone, a file that cannot be written, and what
        is for tests alone.
        """
        _ensure_test(values)
        self.given = given
        self.values = values
        self.settings = settings
        self._listeners = Listeners(values)
        self._parent = Parent(values["parent-pid"]) if values["parent-pid"] else None
        self._ready = ReadyFile(values["ready-file"]) if values["ready-file"] else None
        self._trial: KitBroker | None = None
        """The broker, if it is one for tests."""
        self._stopping: asyncio.Event | None = None
        self._reload_asked = False
        """Whether SIGHUP came before there was anything to reload."""

    # -- starting

    def watch_start(self) -> None:
        """Until it is ready a signal ends it at once: it has promised nothing yet."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: os._exit(0))
        if SIGHUP is not None:
            signal.signal(SIGHUP, self._ask_reload)

    def _ask_reload(self, *_: object) -> None:
        self._reload_asked = True

    def make_broker(self) -> Broker:
        """The broker that is to be served. Raises _Stop and OptionError."""
        values = self.values
        if not values["test"]:
            return _opened(values, lambda: _broker(values))
        # The test kit costs 50 ms, and is imported only where it is wanted.
        from .kit import KitBroker  # noqa: PLC0415 -- see above

        self._trial = _opened(values, lambda: KitBroker(values))
        return self._trial.broker

    def prepare(self, broker: Broker) -> None:
        """Virtual hosts, definitions, limits and users. Raises OptionError."""
        kept = set(broker.users.by_name)
        broker.users.loopback = self.values["loopback-users"]
        for name in self.values["vhost"]:
            broker.add_vhost(name)
        if self.values["definitions"] is not None:
            # They cost some milliseconds of the start, and are imported only where there are any.
            from .definitions import bring_in  # noqa: PLC0415 -- see above

            kept -= bring_in(broker, self.values["definitions"])
        for vhost in broker.vhosts.values():
            if self.values["default-queue-type"] and "default_queue_type" not in vhost.metadata:
                kind = self.values["default-queue-type"]
                broker.describe_vhost(vhost.name, default_queue_type=kind)
        # Also when there are none: a log has those of the run before.
        limits = broker.host.limits
        queues, connections = self.values["max-queues"], self.values["max-connections"]
        if (queues, connections) != (limits.queues, limits.connections):
            broker.set_limits(
                None, queues=queues, exchanges=limits.exchanges, connections=connections
            )
        accounts = accounts_of(self.values)
        apply_accounts(broker, accounts)
        self._name_kept_users(broker, accounts, kept)

    def _name_kept_users(self, broker: Broker, accounts: list[Account], before: set[str]) -> None:
        data = self.values["data"]
        kept = sorted(before - {account.name for account in accounts})
        locked = [name for name in kept if broker.users.get(name).password is None]
        able = [name for name in kept if name not in locked]
        if able:
            level = logging.WARNING if accounts else logging.INFO
            said = "users of an earlier run, in %s, may log in as before: %s"
            fields = {"users": able}
            logger.log(level, said, data, ", ".join(map(repr, able)), extra={"fields": fields})
        if locked:
            logger.warning(
                "users of an earlier run, in %s, have no password, and cannot log in with one: %s; "
                "--user %s:PASSWORD gives one, or a table [[users]] in the file of --config",
                data, ", ".join(map(repr, locked)), locked[0], extra={"fields": {"users": locked}},
            )  # fmt: skip

    async def serve(self, broker: Broker) -> None:
        """Listen, say so, and wait for the signal that ends it. Raises OptionError."""
        tell_failures(asyncio.get_running_loop(), broker.host.failed)
        server = Server(broker, self.settings)
        await self._listeners.open(server)
        self._stopping = asyncio.Event()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            on_signal(loop, number, partial(self._signalled, number))
        if SIGHUP is not None:
            on_signal(loop, SIGHUP, partial(self._reload, broker))
        if self._reload_asked:
            self._reload(broker)
        if self._parent is not None:
            self._parent.watch(loop, self._abandoned)
        control = None if self._trial is None else self._trial.open_control(server)
        moved = None if self._trial is None else self._trial.control
        urls = {
            "control": None if control is None else control.url,
            "management": open_management(broker, self.values, moved),
            "metrics": open_metrics(broker, self.values),
        }
        _spare_the_collector()
        sys.setswitchinterval(SWITCH)
        try:
            self._announce(server, broker, urls)
            await self._stopping.wait()
        finally:
            if self._ready is not None:
                self._ready.remove()
            if control is not None:
                control.close()
        await server.close(PATIENCE if self._trial is None else self._trial.patience)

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
            self._keep_ready(self._ready, broker, content)
        if control is not None:
            logger.info("told what to do on %s", control, extra={"fields": {"control": control}})
        print(f"ready {server.url}", flush=True)
        for url in server.mqtt_urls[:1]:
            print(f"mqtt {url}", flush=True)
        if management is not None:
            print(f"management {management}", flush=True)
        logger.info("Server startup complete")  # for who waits for a RabbitMQ's log to say so
        logger.info("ready on %s", ", ".join(server.urls), extra={"fields": {"urls": server.urls}})

    def _keep_ready(self, ready: ReadyFile, broker: Broker, said: dict[str, object]) -> None:
        """Say in the file, now and later, whether messages are taken."""
        assert self._stopping is not None
        if self._stopping.is_set():
            return
        blocked = broker.blocked
        if blocked != said["blocked"]:
            with suppress(OptionError):  # the disk may be full: the next look tries again
                ready.write({**said, "blocked": blocked})
                said["blocked"] = blocked
        asyncio.get_running_loop().call_later(LOOK, self._keep_ready, ready, broker, said)

    # -- signals

    def _signalled(self, number: signal.Signals) -> None:
        assert self._stopping is not None
        if self._stopping.is_set():
            os._exit(1)  # both came in one turn of the loop
        self._stop(number.name, {"signal": number.name})

    def _abandoned(self) -> None:
        assert self._stopping is not None
        if not self._stopping.is_set():
            pid = self.values["parent-pid"]
            self._stop(f"process {pid} has ended", {"parent": pid})

    def _stop(self, why: str, fields: Mapping[str, object]) -> None:
        assert self._stopping is not None
        loop = asyncio.get_running_loop()
        for each in (signal.SIGTERM, signal.SIGINT):
            # The loop would not hear a second one while what is durable is written.
            forget_signal(loop, each)
            signal.signal(each, lambda *_: os._exit(1))
        logger.info("%s: stopping", why, extra={"fields": fields})
        self._stopping.set()

    def _reload(self, broker: Broker) -> None:
        """Read certificates and users again; what is wrong is logged, and stays as it was."""
        self._listeners.reload()
        before = [account.name for account in accounts_of(self.values)]
        try:
            values = collect(self.given, os.environ)
            apply_accounts(broker, accounts_of(values), before)
        except OptionError as error:
            logger.error("users stay as they were: %s", error)  # noqa: TRY400 -- it says all
            return
        self.values = values
        logger.info("users loaded again")
