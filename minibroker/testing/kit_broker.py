"""`TestBroker`, which records its activity and starts a server on demand, and `TestVHost`."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Self

from ..broker.broker import Broker
from ..clock import Clock, ManualClock
from ..common.advice import did_you_mean
from ..common.urls import read_url
from ..core.local import LocalConnection
from ..errors import AccessRefused, ConnectionForced
from ..model.access import Access, Authorize
from ..model.connection import Connection
from ..model.profile import DEFAULT, Profile
from ..model.users import GUEST
from ..model.vhost import VHost
from ..server import HostedServer, Server
from ..server.settings import ServerSettings
from ..snapshots import Snapshot, apply, take
from ..snapshots.to_broker import close_all
from ..storage.segments.filesystem import FileSystem
from .celery_pools import reset_celery_pools, reset_in_process_pools
from .consumers.run import ErrorTypes, checked_error_types, patch_acks
from .faults import Faults
from .faults.case import DEFAULT_REPLY_TEXT
from .faults.fault import BrokerCalls
from .faults.faults import RefusingUsers
from .faults.faulty_channel import FaultyChannel, FaultyDeliveryQueue
from .faults.faulty_socket import FaultySocket
from .faults.kill import KillSwitch
from .handlers.watch import HandlerWatch
from .kit_vhost import EmptyQueries, KitParts, VHostInspector, fail_for
from .lint.rules import missing_plugin, plugin_advice
from .matching import require_list
from .patches.addresses import redirected
from .patches.installer import release
from .settling.clock_waits import ClockWaits
from .settling.settler import Settler
from .waiting.activity import Activity
from .waiting.greenlets import greenlets
from .waiting.heartbeats import mark_clients_alive, send_heartbeats
from .waiting.pika_connections import close_loops, track_connections
from .watching import Recorder, RecordingObserver
from .watching.recorder import recording_net_changes

if TYPE_CHECKING:
    import ssl

    from .watching.messages import PublishedMessage

AMQP_PORT = 5672
"""The port for a URL that does not specify one."""
FOREVER = 10**9
"""A timeout, in seconds, that is longer than any test advances its clock."""
CLOSE_TIMEOUT = 0.005
"""Seconds that clients get to complete the close handshake when a test ends.

A client with its own I/O thread needs a millisecond or two. A client whose I/O loop no longer runs
never replies, and sees the close the next time it reads.
"""
creation_listeners: list[Callable[[TestBroker], None]] = []
"""Functions that receive each new `TestBroker`."""


class TestBroker(Broker, VHostInspector):
    """An in-memory broker with a manual clock, assertions and fault injection, for tests.

    Thread-safe. Use it as a context manager to close it automatically. Its queries and assertions
    apply to the virtual host "/"; use `at` for other virtual hosts.

    Args:
        clock: The broker's clock. The default is a new `ManualClock`, which only moves when the
            test advances it.
        profile: The RabbitMQ version to emulate, as for `Broker`.
        memory_limit: The memory limit at which publishers are blocked, as for `Broker`.
        blocked_timeout: How long a blocked publisher waits, in seconds, as for `Broker`.
        data: A data directory, as for `Broker`. Commits do not wait for fsync.
        state: A snapshot from `save` to start from, which also provides the default profile.
            Loading 100 queues takes less than a millisecond.
        strict: Reject exchange types that require a RabbitMQ plugin not listed in `plugins`.
        plugins: The plugins enabled on your RabbitMQ, such as
            `"rabbitmq_delayed_message_exchange"`.
        expected_errors: The exception classes that Celery tasks, the handlers of a `Worker` or of
            FastStream, and the callbacks of `consumers` may raise. Any other exception in them
            fails the test.

    Raises:
        ValueError: `state` was combined with `data`, or with a different profile.

    Example:
        ```python
        from minibroker.testing import TestBroker

        with TestBroker() as broker, broker.connect() as connection:
            channel = connection.channel()
            channel.declare_queue("codes", durable=True, arguments={"x-message-ttl": 60_000})
            channel.publish("", "codes", b"1234")
            broker.assert_queue("codes", bodies=[b"1234"])
            broker.clock.advance("1m")
            assert broker.messages("codes") == []
        ```
    """

    __test__ = False  # tells pytest that this is not a test class

    clock: ManualClock  # pyright: ignore[reportIncompatibleVariableOverride]  # never reassigned
    """The broker's clock: a `ManualClock`, unless another kind was passed to the constructor."""

    def __init__(  # noqa: PLR0913 -- keyword-only settings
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
        expected_errors: ErrorTypes = (),
    ) -> None:
        if state is not None and data is not None:
            raise ValueError("state=... cannot be combined with a data directory (data=...)")
        if profile is None:
            profile = DEFAULT if state is None else state.profile
        self._vhost_name = "/"
        self._numbers = count(1)
        self._clock_waits: ClockWaits | None = None
        self.data = data
        self.strict = strict
        self.plugins = frozenset(require_list("plugins", plugins))
        self._expected_errors = checked_error_types(expected_errors)
        self._hosted: list[HostedServer] = []
        """The broker's servers that run in background threads."""
        self._addresses: set[tuple[str, int]] = set()
        """The hosts and ports at which clients reach it, including redirected ones."""
        self._shared_publishes: Callable[[], list[PublishedMessage]] = list
        """Lists what the test has published to the session's broker instead of this one."""
        clock = ManualClock() if clock is None else clock
        self._ignores_missed_heartbeats = isinstance(clock, ManualClock)
        """Whether clients count as alive regardless of how far the clock jumps."""
        super().__init__(
            clock=clock,
            profile=profile,
            memory_limit=memory_limit,
            blocked_timeout=blocked_timeout,
            data=data,
            fsync="never",
        )
        greenlets()  # starts tracing before any consumer runs
        if isinstance(clock, ManualClock):
            self._clock_waits = ClockWaits(clock, self._activity, self.settler)
        if state is not None:
            apply(self, state)
        for listener in creation_listeners:
            listener(self)

    def _prepare(self) -> None:
        self.recorder = Recorder(self.clock.now, self._lock, RecordingObserver)
        self._message_history = self.recorder
        self.lifecycle_lock = threading.RLock()
        """Held while the broker is being killed or restarted, or its server is starting."""
        self._activity = Activity(self._model, self.recorder, self._hosted)
        calls = BrokerCalls(
            lambda keep: self._kill_switch.kill_nowait(keep),  # noqa: PLW0108 -- created below
            self.restart,
            partial(patch_acks, self),
        )
        self.faults = Faults(self._activity, calls)
        """The broker's fault injection interface and fault history."""
        self._kill_switch: KillSwitch = KillSwitch(self, self._activity, self.faults, self.data)
        self.settler = Settler(self, self._activity, self.faults)
        self._handlers = HandlerWatch(
            self.faults, self._activity, self.settler, self._expected_errors
        )
        self._parts = KitParts(
            self, self.recorder, self._activity, self.faults, self.settler,
            EmptyQueries(self._model, self.recorder), self._handlers.jobs,
            lambda: self.server, lambda: self.plugins, self._expected_errors,
        )  # fmt: skip
        self._model.users = RefusingUsers(self.faults._refuses_login)
        self._model.stands_in_for_rabbitmq = True

    # -- connections

    def connect(self, vhost: str = "/", user: str = "guest") -> LocalConnection:
        """Open an in-process connection, like `Broker.connect`, subject to login and connect
        faults.

        Args:
            vhost: The virtual host to connect to.
            user: The user whose permissions apply.

        Returns:
            The new connection.

        Raises:
            AccessRefused: `faults.refuse_logins` rejected the login.
            ConnectionForced: The broker is killed.
            AMQPError: A `connect` fault closed the connection, or `Broker.connect` failed.
        """
        with self._lock:
            if self.faults._refuses_login(user):
                raise AccessRefused(
                    f"the login of user '{user}' was refused by {DEFAULT_REPLY_TEXT}"
                )
            return super().connect(vhost, user)

    def _admit(
        self, vhost: str, user: str, client_id: str | None, authorize: Authorize | None
    ) -> tuple[VHost, Access]:
        if self.killed:
            raise ConnectionForced(
                "the broker was killed by the test: call restart() to start it again"
            )
        return super()._admit(vhost, user, client_id, authorize)

    def _register(self, connection: Connection) -> None:
        connection.name = f"connection {next(self._numbers)}"
        connection.delivery_queue = FaultyDeliveryQueue(
            connection, self.faults, self._check_plugins
        )
        connection._channel_type = FaultyChannel
        self.recorder.errors.connected(connection)
        self.faults._on_connect(connection)
        self._handlers.on_connect(connection)
        super()._register(connection)

    def _check_plugins(self, kind: str, arguments: Mapping[str, object]) -> None:
        """In strict mode, reject an exchange type that requires a plugin not listed in `plugins`.

        Raises the profile's error for an unknown exchange type.
        """
        missing = missing_plugin(kind, arguments, self.plugins) if self.strict else None
        if missing is not None:
            raise self.profile.unknown_exchange_type_error(
                f"unknown exchange type '{missing[0]}': RabbitMQ requires the plugin "
                f"{missing[1]} for it; {plugin_advice(missing[0], self.profile)}"
            )

    def _new_socket(self, server: Server) -> FaultySocket:
        """Create a socket for a new client that supports fault injection."""
        return FaultySocket(server, self.faults.clients, self.recorder.errors)

    def _published_elsewhere(self) -> list[PublishedMessage]:
        return self._shared_publishes()

    # -- virtual hosts

    def at(self, vhost: str) -> TestVHost:
        """Return the queries and assertions for an existing virtual host.

        Args:
            vhost: The name of the virtual host.

        Returns:
            A `TestVHost`. Closing it, or leaving its `with` block, deletes the virtual host.

        Raises:
            AssertionError: The virtual host does not exist.
        """
        __tracebackhide__ = True
        if vhost not in self.vhosts:
            raise AssertionError(
                f"virtual host {vhost!r} does not exist{did_you_mean(vhost, self.vhosts)}\n"
                f"to create it, call add_vhost({vhost!r})"
            )
        return TestVHost(self, vhost)

    @contextmanager
    def fresh_vhost(self) -> Iterator[TestVHost]:
        """Create a new, uniquely named virtual host for the duration of a `with` block.

        Yields:
            The `TestVHost`.
        """
        name = f"test-{next(self._numbers)}"
        self.add_vhost(name)
        with self.at(name) as vhost:
            yield vhost

    # -- servers

    def listen(  # noqa: PLR0913 -- same parameters as `Broker.listen`
        self,
        host: str = "127.0.0.1",
        port: int = 0,
        *,
        unix: str | None = None,
        tls: ssl.SSLContext | None = None,
        settings: ServerSettings | None = None,
        management: int | None = None,
        mqtt: int | None = None,
        stomp: int | None = None,
        web_stomp: int | None = None,
    ) -> HostedServer:
        """Start a server in a background thread, like `Broker.listen`.

        Args:
            host: The address to listen on.
            port: The TCP port; 0 picks a free one.
            unix: The path of a Unix socket to listen on instead of `host` and `port`.
            tls: The TLS context for the listener.
            settings: The server settings. With a `ManualClock`, the default proposes no heartbeats
                and has no handshake or close timeout, so advancing the clock disconnects no client.
            management: The port for the HTTP API and web UI; 0 picks a free one.
            mqtt: The port for MQTT; 0 picks a free one.
            stomp: The port for STOMP; 0 picks a free one.
            web_stomp: The port for STOMP over WebSocket; 0 picks a free one.

        Returns:
            The running server.

        Raises:
            OSError: The server cannot listen on the address.
            ImportError: A required optional dependency is not installed.
        """
        if settings is None and isinstance(self.clock, ManualClock):
            # Advancing by half an hour must not time out a client that is in its handshake.
            settings = ServerSettings(heartbeat=0, handshake_timeout=FOREVER, close_timeout=FOREVER)
        server = super().listen(
            host, port, unix=unix, tls=tls, settings=settings, management=management, mqtt=mqtt,
            stomp=stomp, web_stomp=web_stomp,
        )  # fmt: skip
        server.call_soon(send_heartbeats)
        addresses = [address for address, *_ in server._server._endpoints]
        self.faults.clients.watch(each[1] for each in addresses if isinstance(each, tuple))
        self._hosted.append(server)
        if unix is None:
            self._addresses.add((server.host, server.port))
        return server

    @property
    def server(self) -> HostedServer:
        """The server that `url` points to, started on first access on a free port of 127.0.0.1."""
        track_connections(self)
        if not self._hosted:
            with self.lifecycle_lock:  # a server that fails to start needs the broker's lock
                if not self._hosted:
                    self.listen()
        return self._hosted[0]

    @contextmanager
    def instead_of(self, url: str = "amqp://localhost") -> Iterator[None]:
        """Redirect this process's connections for `url` to this broker, within a `with` block.

        Use this for code with a hard-coded broker address. The original port does not have to be
        free, and a server that listens on it is never contacted. The URL's virtual host and user
        are created if necessary. Child processes and clients that bypass Python's sockets are not
        redirected; give them the broker's `url` instead.

        Args:
            url: The `amqp://` URL that the code under test connects to.

        Raises:
            ValueError: The URL's scheme is not `amqp`.
        """
        parts = read_url(url)
        if parts.scheme != "amqp":
            raise ValueError(
                f"instead_of() can only redirect amqp:// URLs, not the scheme {parts.scheme!r}"
            )
        vhost = parts.vhost or "/"
        if vhost not in self.vhosts:
            self.add_vhost(vhost)
            for user in self.users.by_name.keys() & {GUEST, parts.user or GUEST}:
                self.set_permissions(user, vhost)
        if parts.user is not None and not self.users.exists(parts.user):
            self._add_url_user(parts.user, parts.password or "", vhost)
        address = parts.host or "localhost", parts.port or AMQP_PORT
        self._addresses.add(address)
        with redirected(*address, self.port):
            yield

    def _add_url_user(self, user: str, password: str, vhost: str) -> None:
        """Add a user, and preserve the full access that guest has while no users are defined."""
        if not self.users.by_name:
            self.add_user(GUEST, password=GUEST)
            for each in self.vhosts:
                self.set_permissions(GUEST, each)
        self.add_user(user, password=password)
        self.set_permissions(user, vhost)

    # -- time

    def _require_manual_clock(self, caller: str) -> ManualClock:
        """Return the clock. Raises ValueError unless the test can advance it."""
        if not isinstance(self.clock, ManualClock):
            raise ValueError(f"{caller} requires a broker with a ManualClock, not {self.clock!r}")
        return self.clock

    def _next_deadline(self) -> int | None:
        """Return the time of the broker's next deadline. The clock calls this before each step.

        Clients send heartbeats in real time, so with a `ManualClock` this also marks every
        connected client as alive. With the system clock, clients that miss heartbeats are
        disconnected as usual.
        """
        for server in self._hosted if self._ignores_missed_heartbeats else ():
            mark_clients_alive(server)
        return super()._next_deadline()

    # -- snapshots

    def save(self) -> Snapshot:
        """Take a snapshot of the broker's state, excluding connections.

        Unacked messages are saved as if their connections had been lost.

        Returns:
            A snapshot for `restore` or `TestBroker(state=...)`.
        """
        self.settler.catch_up()
        return take(self)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the broker's state with a snapshot, and close all connections.

        Deadlines are relative: a message that had ten seconds to live when it was saved expires ten
        seconds from now. The recorded history is kept; call `reset` first to clear it.

        Args:
            snapshot: The result of `save` on this or another broker. It can be restored any number
                of times.

        Raises:
            ValueError: The snapshot has a different profile, or the broker has a data directory.
        """
        with self._lock, recording_net_changes(self, self.recorder, "the test restored a snapshot"):
            apply(self, snapshot)

    def fork(self) -> TestBroker:
        """Create an independent copy of the broker, without its connections.

        Returns:
            A new broker with the same state, `strict`, `plugins` and `expected_errors`, and its own
            `ManualClock` set to the same time.
        """
        clock = ManualClock(self.clock.now())
        return TestBroker(
            clock=clock, state=self.save(), strict=self.strict, plugins=self.plugins,
            expected_errors=self._expected_errors,
        )  # fmt: skip

    # -- kill and restart

    @property
    def killed(self) -> bool:
        """Whether the broker has been killed and not restarted."""
        return self.faults.clients.down

    def kill(self, keep: bool = True) -> None:
        """Simulate `kill -9`: drop all sockets, and refuse connections until `restart`.

        The surviving state can be inspected immediately. Killing a broker that is already killed
        has no effect. A server started with `broker.serve()` in the test's event loop keeps
        listening, but drops every new connection.

        Args:
            keep: If true, durable queues, exchanges and bindings and persistent messages survive,
                and unacked messages are marked as redelivered. If false, only virtual hosts, users,
                permissions, policies and limits survive.

        Raises:
            ValueError: `keep` is false and the broker has a data directory.
            RuntimeError: Called from a `Fault.call` callback. Use `Fault.kill` instead.
        """
        self._check_not_in_fault_callback("kill")
        with self.lifecycle_lock:
            self._kill_switch.kill(keep)

    def _check_not_in_fault_callback(self, method: str) -> None:
        if self.faults.caller == threading.get_ident():
            raise RuntimeError(
                f"{method}() would deadlock in a fault callback: use faults.after(...).kill() "
                "instead, and call restart() from the test"
            )

    def restart(self) -> None:
        """Restart the broker on the same ports, killing it first if it is running.

        Raises:
            OSError: Another program now listens on one of the ports. The broker stays killed.
            RuntimeError: Called from a `Fault.call` callback.
        """
        self._check_not_in_fault_callback("restart")
        with self.lifecycle_lock:
            self._kill_switch.restart()

    # -- reset and close

    def reset(self) -> None:
        """Close all connections, delete the topology and all messages, and clear faults and
        history.

        Only the virtual host "/" remains, with its predeclared exchanges and its policies. Users
        are kept. A killed broker is restarted.

        Raises:
            AssertionError: A fault never fired, or a query had a misspelled name.
        """
        __tracebackhide__ = True
        self.faults._when_idle.wait()
        with self._lock:
            self.faults.after_handler.finish_all()
        if self.killed:
            self.restart()
        mistakes = self._take_mistakes()
        with self._lock, self.recorder.paused():
            self.faults.clear()
            self.faults._before_emptying()
            self.faults._forget()
            self.faults.reconnects.clear()
            self._activity.ignored_queues.clear()
            self.faults.clients.abort_half_open()
            close_all(self._model, ConnectionForced("the broker was reset by the test"))
            for vhost in list(self.vhosts):
                self._clear(self.vhosts[vhost])
                if vhost != "/":
                    self.describe_vhost(vhost, protected=False)
                    self.delete_vhost(vhost)
            self.recorder.clear()
        fail_for(mistakes)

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
        """Close the broker with its servers and connections. Calling this again has no effect.

        Raises:
            AssertionError: A fault never fired, a query had a misspelled name, or a task or a
                handler raised an unexpected exception.
        """
        __tracebackhide__ = True
        failures = self._handlers.take()
        self._handlers.close()
        self.faults._when_idle.close()
        self.faults.after_handler.discard_all()
        if self._clock_waits is not None:
            self._clock_waits.close()
        for server in self._hosted:
            server.close(CLOSE_TIMEOUT)
        while self._addresses:
            reset_celery_pools(*self._addresses.pop())
        reset_in_process_pools(self)
        close_loops(CLOSE_TIMEOUT)
        self.faults.clients.unwatch()
        release(self)
        try:
            mistakes = self._take_mistakes()
        finally:  # a warning may be an error
            super().close()
        fail_for([*failures, *mistakes])

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        with _as_note_of(error):
            super().__exit__(kind, error, traceback)


class TestVHost(VHostInspector):
    """A virtual host of a `TestBroker`, with the same queries and assertions. Thread-safe.

    Get one from `TestBroker.at` or `TestBroker.fresh_vhost`. As a context manager, it deletes the
    virtual host on exit.

    Args:
        broker: The broker that owns the virtual host.
        name: The name of the virtual host.
    """

    __test__ = False  # tells pytest that this is not a test class

    def __init__(self, broker: TestBroker, name: str) -> None:
        self.broker, self._parts = broker, broker._parts
        self.name = self._vhost_name = name

    @property
    def faults(self) -> Faults:
        """The faults of the whole broker. Closing this virtual host removes them, unless their
        filter names another virtual host.
        """
        return self.broker.faults

    def connect(self, user: str = "guest") -> LocalConnection:
        """Open an in-process connection to this virtual host; see `TestBroker.connect`.

        Args:
            user: The user whose permissions apply.

        Returns:
            The new connection.
        """
        return self.broker.connect(self.name, user)

    def close(self) -> None:
        """Delete the virtual host and its contents, and close its connections.

        Raises:
            AssertionError: A query had a misspelled name.
        """
        __tracebackhide__ = True
        mistakes = self._parts.empty_queries.take_mistakes(self.name)
        self.faults.clear(self.name)
        with self.broker._model.lock:
            self.faults.reconnects.clear(self.name)
            self.broker._activity.ignored_queues.pop(self.name, None)
        with suppress(KeyError):
            self.broker.delete_vhost(self.name)
            with self.broker._model.lock:
                self.broker.recorder.forget(self.name)
        for address in list(self.broker._addresses):
            reset_celery_pools(*address, self.name)
        fail_for(mistakes)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with _as_note_of(error):
            self.close()

    def __repr__(self) -> str:
        return f"<TestVHost {self.name!r}>"


@contextmanager
def _as_note_of(error: BaseException | None) -> Iterator[None]:
    """Attach the mistakes that closing finds to the exception of a failed test, if there is one."""
    try:
        yield
    except AssertionError as mistakes:
        if error is None:
            raise
        error.add_note(str(mistakes))
