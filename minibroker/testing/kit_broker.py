"""A broker for a test: it remembers what happened, answers questions, and is served on demand."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING

from ..broker.broker import Broker
from ..broker.local import LocalConnection
from ..clock import Clock, ManualClock
from ..common.advice import warn_at
from ..common.urls import read_url
from ..errors import AccessRefused, ConnectionForced
from ..model.access import Access
from ..model.connection import Connection
from ..model.profile import DEFAULT, Profile
from ..model.users import GUEST
from ..model.vhost import VHost
from ..server import HostedServer, Server
from ..server.settings import ServerSettings
from ..storage.segments import FileSystem
from .faults import Faults
from .faults.case import TEXT
from .faults.faults import RefusingUsers
from .faults.faulty_channel import FaultyChannel, FaultyOutbox
from .faults.faulty_socket import FaultySocket
from .faults.kill import kill, let_go_of_ports, restart
from .faults.trigger import UnusedFault, describe_unused
from .kit_vhost import Questions, TestVHost
from .lint.rules import missing_plugin
from .matching import a_list
from .patches.addresses import redirected
from .snapshots import Snapshot, apply, take
from .snapshots.to_broker import close_all
from .waiting.clock_waits import ClockWaits
from .waiting.heartbeats import hear_all, keep_beating
from .waiting.pika_connections import close_loops, track_connections
from .waiting.settling import Settler
from .watching import Recorder, RecordingWatcher
from .watching.recorder import set_back

if TYPE_CHECKING:
    import ssl

AMQP_PORT = 5672
"""Where a URL without a port leads."""
FOREVER = 10**9
"""Seconds: more than a test's clock is ever moved."""
PATIENCE = 0.005
"""Seconds that clients have to say goodbye when a test ends.

One that a thread serves takes a millisecond or two. One that nobody serves any more says nothing,
and reads that it was closed whenever it looks.
"""


class TestBroker(Broker, Questions):
    """A broker in memory whose clock stands still, with what a test wants to know of it.

    Thread-safe; `with` closes it. Its questions and assertions are about the virtual host "/";
    those of another one are at `at(name)`.

    Args:
        clock: a `ManualClock` of its own where none is given.
        profile: as of `Broker`.
        memory_limit: as of `Broker`.
        blocked_timeout: as of `Broker`.
        data: a directory for a log, as of `Broker`; its commits then do not wait for the disk.
        state: what another one has saved: it begins with that, and with its profile. 100 queues
            take less than a millisecond. Raises ValueError together with `data`.
        strict: whether it refuses what a RabbitMQ has only with a plugin, and `close` raises
            AssertionError for a fault that was asked for and never happened.
        plugins: those that your RabbitMQ has, such as "rabbitmq_delayed_message_exchange".
    """

    __test__ = False  # pytest: no class of tests

    clock: ManualClock  # pyright: ignore[reportIncompatibleVariableOverride]  # nobody sets it
    """What the test moves; where it gave the broker a clock that goes by itself, that one."""
    log_is_open = False
    """Whether it was killed, and its log is still as it was before."""

    def __init__(  # noqa: PLR0913 -- settings, each by its name
        self,
        *,
        clock: Clock | None = None,
        profile: str | Profile | None = None,
        memory_limit: int | None = None,
        blocked_timeout: float | None = 60.0,
        data: str | os.PathLike[str] | FileSystem | None = None,
        state: Snapshot | None = None,
        strict: bool = False,
        plugins: Collection[str] = (),
    ) -> None:
        if state is not None and data is not None:
            raise ValueError("a broker with a log (data=...) cannot begin with a state")
        if profile is None:
            profile = DEFAULT if state is None else state.profile
        self._broker, self._vhost_name = self, "/"
        self._numbers = count(1)
        self._waits: ClockWaits | None = None
        self.data = data
        self.strict = strict
        self.plugins = frozenset(a_list("plugins", plugins))
        self.hosted: list[HostedServer] = []
        """The servers of this broker that can be asked from here."""
        clock = ManualClock() if clock is None else clock
        self.excuses = isinstance(clock, ManualClock)
        """Whether no client is late with its heartbeats, however far the clock leaps."""
        super().__init__(
            clock=clock,
            profile=profile,
            memory_limit=memory_limit,
            blocked_timeout=blocked_timeout,
            data=data,
            fsync="never",
        )
        self.settler = Settler(self)
        if isinstance(clock, ManualClock):
            self._waits = ClockWaits(self)
        if state is not None:
            apply(self, state)

    def _prepare(self) -> None:
        self.recorder = Recorder(self.clock.now, self._lock)
        self.model.watcher = RecordingWatcher(self.recorder)
        self.life = threading.RLock()
        """Held by whoever kills it, or starts it again."""
        self.kept_ports: list[socket.socket] = []
        """What keeps the ports of its servers while it is killed."""
        self.faults = Faults(self)
        """What goes wrong on purpose, and what has gone wrong so far."""
        self.model.users = RefusingUsers(self.faults.refuses)

    # -- connections

    def connect(self, vhost: str = "/", user: str = "guest") -> LocalConnection:
        """As of `Broker`. Raises, too, what a fault answers a login or a connection with."""
        with self._lock:
            if self.faults.refuses(user):
                raise AccessRefused(f"the login of user '{user}' is refused by {TEXT}")
            return super().connect(vhost, user)

    def _admit(self, vhost: str, user: str, client_id: str | None = None) -> tuple[VHost, Access]:
        if self.killed:
            raise ConnectionForced("the broker was killed by its test: restart() starts it again")
        return super()._admit(vhost, user, client_id)

    def _enter(self, connection: Connection) -> None:
        connection.name = f"connection {next(self._numbers)}"
        connection.outbox = FaultyOutbox(self.faults, connection)
        connection.channel_type = FaultyChannel
        self.recorder.errors.connected(connection)
        self.faults.opened(connection)
        super()._enter(connection)

    def check_stock(self, kind: str, arguments: Mapping[str, object]) -> None:
        """Refuse an exchange that needs a plugin, where it is strict. Raises the profile's error
        for an exchange type that there is not.
        """
        missing = missing_plugin(kind, arguments, self.plugins) if self.strict else None
        if missing is not None:
            raise self.profile.unknown_exchange_type_error(
                f"unknown exchange type '{missing[0]}': a RabbitMQ has it only with the plugin "
                f"{missing[1]}; where yours has it, name that in minibroker_plugins"
            )

    def new_socket(self, server: Server) -> FaultySocket:
        """The socket of a new client: one that faults can cut."""
        return FaultySocket(server, self.faults.clients, self.recorder.errors)

    # -- its virtual hosts

    def at(self, vhost: str) -> TestVHost:
        """The same questions and assertions about another virtual host, which is made if it is new.

        It is deleted by its `close`, or `with`.
        """
        if vhost not in self.vhosts:
            self.add_vhost(vhost)
        return TestVHost(self, vhost)

    @contextmanager
    def fresh_vhost(self) -> Iterator[TestVHost]:
        """A virtual host that nobody has used, for as long as the context lasts."""
        with self.at(f"test-{next(self._numbers)}") as vhost:
            yield vhost

    # -- serving

    def listen(  # noqa: PLR0913 -- as `Broker.listen`
        self,
        host: str = "127.0.0.1",
        port: int = 0,
        *,
        unix: str | None = None,
        tls: ssl.SSLContext | None = None,
        settings: ServerSettings | None = None,
        management: int | None = None,
        mqtt: int | None = None,
    ) -> HostedServer:
        """As `Broker.listen`; by a `ManualClock` no client is late where no settings are given."""
        if settings is None and isinstance(self.clock, ManualClock):
            # A leap of half an hour must not make a client late that is just connecting.
            settings = ServerSettings(heartbeat=0, handshake_timeout=FOREVER, close_timeout=FOREVER)
        server = super().listen(
            host, port, unix=unix, tls=tls, settings=settings, management=management, mqtt=mqtt
        )
        server.tell(keep_beating)
        self.hosted.append(server)
        return server

    @property
    def server(self) -> HostedServer:
        """The server behind `url`, on a free port of 127.0.0.1; it begins with the first look."""
        track_connections()
        with self._lock:
            if not self.hosted:
                self.listen()
            return self.hosted[0]

    @contextmanager
    def instead_of(self, url: str = "amqp://localhost") -> Iterator[None]:
        """Let connections of this process to a URL reach this broker, for as long as it lasts.

        For code with an address in it that no test can set. The port need not be free, and who
        listens there hears nothing. The virtual host and the user of the URL are made if they are
        new. Child processes, and clients that connect without Python, are not led here: they need
        `url`. Raises ValueError for another scheme than `amqp://`.
        """
        parts = read_url(url)
        if parts.scheme != "amqp":
            raise ValueError(f"instead_of({parts.scheme!r} ...): only amqp:// can be led here")
        vhost = parts.vhost or "/"
        if vhost not in self.vhosts:
            self.add_vhost(vhost)
            for user in self.users.by_name.keys() & {GUEST, parts.user or GUEST}:
                self.set_permissions(user, vhost)
        if parts.user is not None and not self.users.knows(parts.user):
            self._let_in(parts.user, parts.password or "", vhost)
        here = read_url(self.server.url).port
        assert here is not None
        with redirected(parts.host or "localhost", parts.port or AMQP_PORT, here):
            yield

    def _let_in(self, user: str, password: str, vhost: str) -> None:
        """Add a user. Guest, who may do everything as long as there is nobody else, still may."""
        if not self.users.by_name:
            self.add_user(GUEST, password=GUEST)
            for each in self.vhosts:
                self.set_permissions(GUEST, each)
        self.add_user(user, password=password)
        self.set_permissions(user, vhost)

    # -- time

    def next_deadline(self) -> int | None:
        """As of `Broker`; the clock asks before each of its steps.

        Clients beat in real time: whoever is connected counts as heard, however far it leaps. By
        the system's clock those who miss their heartbeats are gone.
        """
        for server in self.hosted if self.excuses else ():
            hear_all(server)
        return super().next_deadline()

    # -- its state

    def save(self) -> Snapshot:
        """Everything that is in the broker now, but for its connections.

        What is unacked is in it as if its connection had been lost.
        """
        self.settler.catch_up()
        return take(self)

    def restore(self, snapshot: Snapshot) -> None:
        """Become what was saved, here or of another broker, any number of times.

        Connections are closed. What had ten seconds to live has ten seconds from now. What happened
        is remembered all the same: `reset` before it forgets that. Raises ValueError for a snapshot
        of another profile, and where there is a log.
        """
        with self._lock, set_back(self, self.recorder, "the test restored a snapshot"):
            apply(self, snapshot)

    def fork(self) -> TestBroker:
        """Another broker with everything that is in this one, and a clock that shows the same."""
        clock = ManualClock(self.clock.now())
        return TestBroker(clock=clock, state=self.save(), strict=self.strict, plugins=self.plugins)

    # -- its process

    @property
    def killed(self) -> bool:
        """Whether it was killed, and not started again."""
        return self.faults.clients.down

    def kill(self, keep: bool = True) -> None:
        """End as a process that is killed: sockets are cut without a goodbye, and connecting is
        refused until `restart`. Twice does nothing.

        With `keep` everything durable is there again afterwards: durable queues, exchanges and
        bindings, and persistent messages, those that were unacked as redelivered; without, only
        virtual hosts and users are. It can be looked at at once. A server in the loop of the test,
        by `broker.serve()`, goes on listening and cuts whoever comes.

        Raises ValueError without `keep` for a broker with a log, and RuntimeError in a function
        that a fault calls: for that there is `Fault.kill`.
        """
        self._ensure_waiting_ends("kill")
        with self.life:
            kill(self, keep)

    def _ensure_waiting_ends(self, what: str) -> None:
        if self.faults.caller == threading.get_ident():
            raise RuntimeError(
                f"{what}() in a function that a fault calls would wait for that fault: use "
                "faults.after(...).kill(), and restart() in the test"
            )

    def restart(self) -> None:
        """Listen again, on the same ports, after `kill`, which is called first if it was not.

        Raises OSError when somebody else listens there meanwhile: it stays killed then. Raises
        RuntimeError in a function that a fault calls.
        """
        self._ensure_waiting_ends("restart")
        with self.life:
            restart(self)

    # -- the end

    def reset(self) -> None:
        """Close all connections, delete everything, and forget what happened.

        What is predeclared is there afterwards, in the virtual host "/" alone. Users stay, and its
        policies. A broker that was killed is started again. Tells of faults that never happened, as
        `close` does.
        """
        if self.killed:
            self.restart()
        unused = self.faults.take_unused()
        with self._lock, self.recorder.aside():
            self.faults.clear()
            self.faults.forget()
            self.faults.clients.cut_half_open()
            close_all(self.model, ConnectionForced("the broker was reset by its test"))
            for vhost in list(self.vhosts):
                self._clear(self.vhosts[vhost])
                if vhost != "/":
                    self.describe_vhost(vhost, protected=False)
                    self.delete_vhost(vhost)
            self.recorder.clear()
        self.report_unused(unused)

    def _clear(self, vhost: VHost) -> None:
        for queue in list(vhost.queues.values()):
            vhost.remove_queue(queue)
        for exchange in list(vhost.exchanges.values()):
            if exchange.name and not exchange.name.startswith("amq."):
                vhost.remove_exchange(exchange)
        for exchange in vhost.exchanges.values():
            for binding in list(exchange.bindings):
                vhost.unbind(exchange, binding.destination, binding.routing_key, binding.arguments)

    def close(self) -> None:
        """Close the servers, all connections, and stop keeping time. Twice does nothing.

        Warns of faults that never happened; raises AssertionError for them where it is strict.
        """
        if self._waits is not None:
            self._waits.close()
        for server in self.hosted:
            server.close(PATIENCE)
        close_loops(PATIENCE)
        let_go_of_ports(self)
        unused = self.faults.take_unused()
        super().close()
        self.report_unused(unused)

    def report_unused(self, unused: list[UnusedFault]) -> None:
        """Warn of faults that never happened. Raises AssertionError for them where it is strict."""
        __tracebackhide__ = True
        if unused and self.strict:
            raise AssertionError(describe_unused(unused))
        for each in unused:
            warn_at(each.text, each.line)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if kind is not None:
            self.faults.take_unused()  # it did not get that far
        super().__exit__(kind, error, traceback)
