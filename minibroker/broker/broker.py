"""The broker: virtual hosts, users, the lock and the clock. What an application embeds.

It puts the model together, keeps time for it, and is the one way to administer it: for programs,
the command line, the HTTP API and the test kit. What is administered is made a record of the log
first, also where there is none: what cannot be kept is refused before anything changes.
"""

from __future__ import annotations

import os
import secrets
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from numbers import Number
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, cast, get_args

from ..clock import Clock, ManualClock, SystemClock
from ..common.failures import Failures
from ..common.forks import give_free, on_fork
from ..common.turns import after_others, in_turns
from ..common.userfiles import absolute
from ..errors import ConnectionForced, PreconditionFailed
from ..model.access import Access, Permissions, TopicPermissions
from ..model.arguments import QueueKind
from ..model.broker_model import BrokerModel
from ..model.connection import Connection
from ..model.declare import check_name, check_text
from ..model.guard import ParentsGuard
from ..model.limits import check_limit
from ..model.parameters import METADATA, PROTECTED, QUEUE_EXPIRY, USER_LIMITS
from ..model.passwords import SALT_SIZE, hash_password, is_hash
from ..model.policy import ApplyTo, Policy
from ..model.profile import DEFAULT, Profile, get_profile
from ..model.timers import Timer, Timers
from ..model.users import GUEST, NOBODY, User
from ..model.vhost import VHost
from ..storage.commit import Durability, DurabilityOptions
from ..storage.journal import facts, kinds
from ..storage.journal.facts import Fact
from ..storage.segments.filesystem import FileSystem
from ..storage.segments.log import SEGMENT_SIZE
from ..wire.fields import FieldValue, copy_table
from .contents import Contents
from .local import LocalConnection
from .rehearsal import copy_declared
from .ticker import Ticker

if TYPE_CHECKING:  # of the server: a broker without one starts without asyncio
    import ssl

    from ..server import HostedServer, Server, ServerSettings, Serving
    from ..server.listener import _Socket
    from ..server.protocol import ServerConnection
    from ..server.sockets import Listener


BLOCKED_TIMEOUT = 60.0
"""Seconds that a publisher waits by default while the broker is over its memory limit."""
SOME = 256
"""Entries that a queue gives up, or deals, in one go where others may wait for the lock."""
CALLBACK = "a callback of on_close"
HIDDEN = {METADATA[0], QUEUE_EXPIRY, USER_LIMITS}
"""Components of parameters that are shown with what they are about."""


class Broker:
    """A message broker in this process. Thread-safe; any number per process; `with` closes it.

    Args:
        clock: a `ManualClock` to let a test decide what time it is; otherwise the system's.
            With the system's clock what falls due happens on time in a daemon thread, which
            starts with the first deadline.
        profile: which RabbitMQ version clients see: a name in `PROFILES`, or a `Profile`.
        memory_limit: bytes that the queues may hold in memory; above it publishers wait. None:
            no limit.
        blocked_timeout: seconds that they wait before `publish` raises PublisherBlocked; None:
            for ever. They wait also while a log cannot be written.
        data: the directory of a log, made if it is not there: what is durable outlives the
            process. None: everything is in memory.
        fsync: what a confirm promises of a broker with a log. "always": the message is on the
            disk. "interval:100ms": it is with the operating system, and on the disk that much
            later. "never": it is with the operating system. See docs/durability.md.
        compress: "lz4" to compress bodies from 1 KiB on in the log.
        segment_size: bytes of one file of the log.

    Raises TypeError or ValueError that names an invalid setting; LogLocked when the log is open
    already, LogDamaged and LogVersionUnknown when it cannot be read, OSError.
    """

    def __init__(  # noqa: PLR0913 -- the settings of a broker
        self,
        *,
        clock: Clock | None = None,
        profile: str | Profile = DEFAULT,
        memory_limit: int | None = None,
        blocked_timeout: float | None = BLOCKED_TIMEOUT,
        data: str | bytes | os.PathLike[str] | FileSystem | None = None,
        fsync: str = "always",
        compress: str | None = None,
        segment_size: int = SEGMENT_SIZE,
    ) -> None:
        _check_number("memory_limit", memory_limit, "bytes")
        _check_number("blocked_timeout", blocked_timeout, "seconds")
        _check_number("segment_size", segment_size, "bytes")
        options = DurabilityOptions(fsync, compress, int(segment_size))
        self.clock: Clock = SystemClock() if clock is None else clock
        self.profile = get_profile(profile)
        self.closed = False
        path = data if isinstance(data, str | bytes | os.PathLike) else None
        self.directory = None if path is None else str(absolute(path))
        """That of its log, if it has one."""
        self.where = "in memory" if self.directory is None else f"on {self.directory}"
        """How a forked child is told which broker it cannot use."""
        self.since = self.clock.now()
        """When it was made, in milliseconds."""
        self.listeners: list[Listener] = []
        """Where clients of any protocol reach it."""
        self._on_close: list[Callable[[], None]] = []
        self._lock = threading.RLock()
        self._durability: Durability | None = None
        self._ticker: Ticker | None = None
        self._ahead = 0
        """Milliseconds that the time by which everything falls due is ahead of the clock."""
        self.model = self._new_model(memory_limit, blocked_timeout)
        """Its virtual hosts and the rules across them, for servers and the log."""
        self._prepare()
        self.users = self.model.users
        self.vhosts = self.model.vhosts
        self.timers = self.model.timers
        if isinstance(self.clock, ManualClock):
            self.clock.attach(self)
        if data is None:
            self.model.add_vhost("/")
        else:
            self._open(data, options)
        self.contents = Contents(self.model, self._ensure_open, self._relieve)
        """What lies in the queues, to look at and to send on."""
        on_fork(self)

    def _new_model(self, memory_limit: int | None, blocked_timeout: float | None) -> BrokerModel:
        failed = Failures().tell
        timers, most = Timers(), sys.maxsize  # by a test's clock nothing happens until it moves
        if not isinstance(self.clock, ManualClock):
            self._ticker = Ticker(self, self.clock, failed)
            timers, most = Timers(self._ticker.earlier, self._timer_failed), SOME
        return BrokerModel(
            self.clock.now,
            partial(secrets.token_urlsafe, 16),
            self._lock,
            self.profile,
            timers=timers,
            wall=getattr(self.clock, "wall", None),  # a test's clock has but one time
            most=most,
            memory_limit=memory_limit,
            waiting=threading.Condition(self._lock),
            blocked_timeout=blocked_timeout,
            wait_for_guard=after_others,
            failed=failed,
        )

    def _prepare(self) -> None:
        """Add to `model` what has to be there before the first virtual host: for the test kit."""

    def _open(
        self, data: str | bytes | os.PathLike[str] | FileSystem, options: DurabilityOptions
    ) -> None:
        try:
            with self._lock:
                durability = Durability(data, options, self.model, self._lock)
                self._ahead = durability.clock.ahead
                durability.catch_up()
        except BaseException:
            self._stop_clock()
            self.closed = True
            raise
        self._durability = durability
        if isinstance(self.clock, ManualClock):
            return  # with a clock that stands still there is no thread
        try:
            durability.committer.start()
        except RuntimeError:  # the system has none
            self.close()  # or nobody could open the directory
            raise

    # -- connections

    def connect(self, vhost: str = "/", user: str = "guest") -> LocalConnection:
        """Open a connection within this process.

        Raises NotAllowed for an unknown virtual host, for a user without permissions there, and
        when the limit of connections of broker, virtual host or user is reached.
        """
        with self._lock:
            host, access = self._admit(vhost, user)
            connection = LocalConnection(host, self._lock, user, access)
            connection.keeper = self
            self._enter(connection)
            return connection

    def _admit(self, vhost: str, user: str, client_id: str | None = None) -> tuple[VHost, Access]:
        self._ensure_open()
        return self.model.admit(vhost, user, client_id)

    def _enter(self, connection: Connection) -> None:
        connection.impersonates = self.users.impersonates(connection.user)
        connection.vhost.connections.add(connection)

    def connections(self, vhost: str | None = None) -> list[Connection]:
        """The connections to a virtual host, or to all, in the order in which they came.

        Without those by which administrators do their work. Raises KeyError for an unknown virtual
        host.
        """
        with self._lock:
            hosts = self.vhosts.values() if vhost is None else (self.model.vhost(vhost),)
            found = [each for host in hosts for each in host.connections if each.listed]
        return sorted(found, key=lambda each: each.number)

    def close_connection(self, name: str, reason: str = "closed by an administrator") -> None:
        """Close a connection: its client is told the reason, with code 320.

        Args:
            name: its `address`, or the `name` by which errors and the test kit call it.
            reason: for people.

        Raises KeyError that names it if there is none.
        """
        found = [each for each in self.connections() if name in {each.address, each.name}]
        if not found:
            raise KeyError(f"no connection {name!r}")
        self.model.close_connections(found, ConnectionForced(reason))

    # -- on sockets

    def listen(  # noqa: PLR0913 -- the places where a broker can be reached
        self,
        host: str = "localhost",
        port: int = 0,
        *,
        unix: str | None = None,
        tls: ssl.SSLContext | None = None,
        settings: ServerSettings | None = None,
        management: int | None = None,
        mqtt: int | None = None,
    ) -> HostedServer:
        """Serve AMQP 0-9-1 on a socket, in a thread with an event loop of its own.

        Any number of times. The server ends with `close`, as a context manager, or with the broker.

        Args:
            host: "localhost" is 127.0.0.1 and ::1, "*" every address.
            port: 0 takes a free one: see `url` of what is returned.
            unix: the path of a Unix socket instead of host and port.
            tls: a context for the server's side, see `minibroker.server.tls`.
            settings: limits, heartbeats and timeouts.
            management: a port of the same host for RabbitMQ's HTTP API, 0 for a free one: see
                `management_url` of what is returned. It needs the extra `management`.
            mqtt: a port of the same host for clients of MQTT, 0 for a free one: see `mqtt_url`.

        Raises OSError when it cannot listen there, ImportError that says what to install.
        """
        from ..server.hosting import Address, HostedServer  # noqa: PLC0415 -- asyncio, if wanted

        self._ensure_open()
        server = HostedServer(self, Address(host, port, unix, tls, mqtt), settings)
        self.on_close(server.close)
        if management is not None:
            from ..management import serve  # noqa: PLC0415 -- as above

            try:
                server.management = serve(self, host, management)
            except BaseException:
                server.close()
                raise
        return server

    def serve(
        self,
        host: str = "localhost",
        port: int = 0,
        *,
        unix: str | None = None,
        tls: ssl.SSLContext | None = None,
        settings: ServerSettings | None = None,
        mqtt: int | None = None,
    ) -> Serving:
        """As `listen`, inside the running event loop of the application.

        `server = await broker.serve(port=0)` gives a server with `url` and `await server.close()`;
        `async with broker.serve(port=0) as server` closes it at the end.
        """
        from ..server.hosting import Address, Serving  # noqa: PLC0415 -- asyncio, if wanted

        self._ensure_open()
        return Serving(self, Address(host, port, unix, tls, mqtt), settings)

    def on_close(self, callback: Callable[[], None]) -> None:
        """Call back once when the broker closes, before its connections end; at once if it has.

        Consumers get nothing more by then.
        """
        with self._lock:
            if not self.closed:
                self._on_close.append(callback)
                return
        self._attempt(CALLBACK, callback)

    # -- what a server asks

    def forget(self, callback: Callable[[], None]) -> None:
        """Do not call back after all, as `on_close` was asked to: what it would close is closed."""
        with suppress(ValueError):
            self._on_close.remove(callback)

    def new_socket(self, server: Server) -> _Socket | None:
        """What a server reads a new client with; None: what it has for that.

        The test kit has one that fails on purpose.
        """
        return None

    def attach(
        self,
        vhost: str,
        user: str,
        client_id: str | None = None,
        served: ServerConnection | None = None,
    ) -> Connection:
        """A connection whose outbox `served` empties; `client_id` is that of MQTT.

        Raises as `connect` does.
        """
        with self._lock:
            host, access = self._admit(vhost, user, client_id)
            connection = Connection(host, user, access, served)
            self._enter(connection)
            return connection

    def refresh(self, connection: Connection) -> None:
        """Look again what a connection may do; consumers that may not read any more are cancelled.

        Source: RabbitMQ's `rabbit_channel`, for `connection.update-secret` (14).
        """
        with self._lock:
            connection.access = self.users.access(
                connection.user, connection.vhost.name, self.profile
            )
            for channel in connection.channels:
                channel.access_changed()

    # -- virtual hosts

    def add_vhost(self, name: str) -> None:
        """Make a virtual host; one that is there stays as it is.

        Raises PreconditionFailed for a name above 255 bytes of UTF-8.
        """
        with self._lock:
            self._ensure_open()
            check_name("virtual host name", name)
            if name not in self.vhosts:
                self.model.add_vhost(name)
                self._keep(facts.fact(kinds.VHOST_ADDED, name))

    def describe_vhost(
        self,
        name: str,
        *,
        description: str | None = None,
        tags: Iterable[str] | None = None,
        default_queue_type: QueueKind | None = None,
        protected: bool | None = None,
    ) -> None:
        """Say what a virtual host is for; what is None stays as it was.

        Args:
            name: of one that there is, or KeyError.
            description: for people.
            tags: for people and their tools, as of `add_user`.
            default_queue_type: "classic", "quorum" or "stream", for queues that say none.
            protected: whether it cannot be deleted.

        Raises TypeError or ValueError for what these cannot be.
        """
        said: dict[str, Any] = {}
        if description is not None:
            check_text("the description of a vhost", description)
            said["description"] = description
        if protected is not None:
            said[PROTECTED] = protected
        if tags is not None:
            said["tags"] = list(_tags(tags))
        if default_queue_type is not None:
            if default_queue_type not in get_args(QueueKind):
                raise ValueError(f"there is no queue type {default_queue_type!r}")
            said["default_queue_type"] = default_queue_type
        with self._lock:
            self._ensure_open()
            self._set_parameter(name, *METADATA, {**self.model.vhost(name).metadata, **said})

    def delete_vhost(self, name: str) -> None:
        """Delete a virtual host with all that is in it; its connections are closed.

        Raises KeyError that names it if there is none, PreconditionFailed for a protected one.
        """
        with self._lock:
            host = self.model.vhost(name)
            if host.metadata.get(PROTECTED):
                raise PreconditionFailed(f"vhost '{name}' is protected from deletion")
            connections, queues = list(host.connections), list(host.queues.values())
        gone = ConnectionForced(f"vhost '{name}' is deleted")
        self.model.close_connections(connections, gone)

        def remove_next() -> bool:
            queue = queues.pop() if queues else None
            if queue is not None and not queue.deleted:
                host.remove_queue(queue)
            return bool(queues)

        in_turns(self._lock, remove_next)
        with self._lock:
            if self.vhosts.get(name) is host:  # unless another thread was as quick
                self.model.remove_vhost(host, gone)  # with what came meanwhile
                self._keep(facts.fact(kinds.VHOST_REMOVED, name))

    def set_limits(
        self,
        vhost: str | None = "/",
        *,
        queues: int | None = None,
        exchanges: int | None = None,
        connections: int | None = None,
    ) -> None:
        """Limit how many there may be in a virtual host, or with None in the whole broker.

        None, or a negative number, for any number; what is there already stays. Raises KeyError
        for an unknown virtual host, TypeError or ValueError for what is no limit.
        """
        check_limit("queues", queues)
        check_limit("exchanges", exchanges)
        check_limit("connections", connections)
        with self._lock:
            self._ensure_open()
            limits = self.model.limits if vhost is None else self.model.vhost(vhost).limits
            limits.queues, limits.exchanges, limits.connections = queues, exchanges, connections
            self._keep(facts.limits_set(vhost, limits))

    def _keep(self, fact: Fact) -> None:
        """Report what has to outlive the process."""
        if self.model.journal is not None:
            self.model.journal.append(fact)

    # -- users

    def add_user(
        self,
        name: str,
        tags: Iterable[str] = (),
        connections: int | None = None,
        *,
        channels: int | None = None,
        password: str | None = None,
        password_hash: str | None = None,
    ) -> None:
        """Add a user, or change one; from the first one on only users with permissions may connect.

        Args:
            name: at most 255 bytes of UTF-8, not empty.
            tags: "impersonator" lets it publish in other users' names. One text may have several,
                with commas between them, as for RabbitMQ.
            connections: how many it may have at one time, None for any number.
            channels: how many channels these may have together, None for any number.
            password: what it logs in with on a socket; hashed at once. None: the one that it has,
                or none, and then only a certificate lets it in.
            password_hash: the same as RabbitMQ keeps it, instead of a password.

        Raises ValueError for an empty name or password, TypeError or ValueError for tags or a limit
        that are none.
        """
        check_name("user name", name)
        if not name:
            raise ValueError("a user's name must not be empty")
        tags = _tags(tags)
        check_limit("connections", connections)
        check_limit("channels", channels)
        if password_hash is not None and not is_hash(password_hash):
            raise ValueError(f"the password hash of {name!r} is none that RabbitMQ keeps")
        hashed = password_hash if password is None else _hashed(password)
        with self._lock:
            self._ensure_open()
            self.users.add(name, tags, connections)
            self._keep(facts.user_added(self.users.get(name)))
            limits = None if channels is None else {"max-channels": channels}
            if limits != self.model.parameters.get((None, USER_LIMITS, name)):
                self._set_parameter(None, USER_LIMITS, name, limits)
            if hashed is not None:
                self._set_password(name, hashed)

    def accounts(self) -> list[User]:
        """The users by name; where nobody added one, the `guest` that may do everything."""
        with self._lock:
            if self.users.by_name:
                return [self.users.by_name[name] for name in sorted(self.users.by_name)]
            return [_guest(self.vhosts)]

    def keep_guest(self) -> None:
        """Make `guest` a user like any other, if there is none yet: so it stays when some come."""
        with self._lock:
            if self.users.by_name:
                return
            self.add_user(GUEST, _guest(()).tags, password_hash=NOBODY)
            for vhost in self.vhosts:
                self.set_permissions(GUEST, vhost)

    def user_limits(self, name: str) -> dict[str, int]:
        """What a user may have at one time, by the names that RabbitMQ has for it."""
        with self._lock:
            limits = dict(self.model.parameters.get((None, USER_LIMITS, name), {}))
            connections = self.users.connections(name)
            return limits if connections is None else {"max-connections": connections, **limits}

    def change_password(self, name: str, password: str | None) -> None:
        """Give a user another password, or with None none at all; who is connected stays so.

        Raises KeyError for an unknown user, ValueError for an empty password.
        """
        hashed = None if password is None else _hashed(password)
        with self._lock:
            self._ensure_open()
            self._set_password(name, hashed)

    def _set_password(self, name: str, hashed: str | None) -> None:
        self.users.get(name).password = hashed
        self._keep(facts.fact(kinds.PASSWORD_SET, name, hashed))

    def delete_user(self, name: str) -> None:
        """Delete a user; its connections are closed. Raises KeyError that names it.

        When the last one is gone the broker is as it was before the first one: everything is
        allowed in process, and for `guest` on a socket.
        """
        with self._lock:
            self._ensure_open()
            self.users.remove(name)
            self._keep(facts.fact(kinds.USER_REMOVED, name))
            if (None, USER_LIMITS, name) in self.model.parameters:
                self._set_parameter(None, USER_LIMITS, name, None)
            connections = [each for each in self.model.connections() if each.user == name]
            self.model.close_connections(connections, ConnectionForced(f"user '{name}' is deleted"))

    def set_permissions(
        self,
        user: str,
        vhost: str = "/",
        *,
        configure: str = ".*",
        write: str = ".*",
        read: str = ".*",
        topics: Iterable[TopicPermissions] = (),
    ) -> None:
        """Set what a user may do in a virtual host, for connections from now on.

        The three are regular expressions for names, see `Permissions`. Raises KeyError for an
        unknown user or virtual host, TypeError or ValueError for an invalid expression.
        """
        for verb, pattern in (("configure", configure), ("write", write), ("read", read)):
            check_text(f"the {verb} permission", pattern)
        permissions = Permissions(configure, write, read)
        allowed = [_copied(each) for each in topics]
        fact = facts.permissions_set(user, vhost, permissions, allowed)
        with self._lock:
            self._ensure_open()
            self.model.vhost(vhost)
            account = self.users.get(user)
            account.permissions[vhost] = permissions
            account.topics[vhost] = allowed
            self._keep(fact)

    def set_topic_permissions(
        self, user: str, vhost: str, exchange: str, *, write: str = ".*", read: str = ".*"
    ) -> None:
        """Set which routing keys a user may use with a topic exchange; see `TopicPermissions`.

        Raises as `set_permissions` does.
        """
        for what, text in (("an exchange", exchange), ("write", write), ("read", read)):
            check_text(what, text)
        topic = TopicPermissions(exchange, write, read)
        with self._lock:
            others = self._other_topics(user, vhost, exchange)
            self._set_topics(user, vhost, [*others, topic])

    def clear_topic_permissions(
        self, user: str, vhost: str = "/", exchange: str | None = None
    ) -> None:
        """Let a user take any routing key again: with one topic exchange, or with None with all.

        Raises KeyError for an unknown user or virtual host.
        """
        with self._lock:
            others = [] if exchange is None else self._other_topics(user, vhost, exchange)
            self._set_topics(user, vhost, others)

    def _other_topics(self, user: str, vhost: str, exchange: str) -> list[TopicPermissions]:
        there = self.users.get(user).topics.get(vhost, ())
        return [each for each in there if each.exchange != exchange]

    def _set_topics(self, user: str, vhost: str, topics: list[TopicPermissions]) -> None:
        self._ensure_open()
        self.model.vhost(vhost)
        account = self.users.get(user)
        fact = facts.permissions_set(user, vhost, account.permissions.get(vhost), topics)
        account.topics[vhost] = topics
        self._keep(fact)

    def clear_permissions(self, user: str, vhost: str = "/") -> None:
        """Take all permissions in a virtual host away from a user, for connections from now on.

        Raises KeyError for an unknown user or virtual host.
        """
        with self._lock:
            self._ensure_open()
            self.model.vhost(vhost)
            account = self.users.get(user)
            account.permissions.pop(vhost, None)
            account.topics.pop(vhost, None)
            self._keep(facts.fact(kinds.PERMISSIONS_CLEARED, user, vhost))

    # -- policies

    def set_policy(  # noqa: PLR0913 -- the fields of a policy
        self,
        name: str,
        pattern: str,
        definition: Mapping[str, FieldValue],
        *,
        vhost: str = "/",
        priority: int = 0,
        apply_to: ApplyTo = "all",
        operator: bool = False,
    ) -> None:
        """Set a policy, or an operator policy; it applies at once, see `Policy`.

        Raises TypeError or ValueError that names what is invalid, KeyError for an unknown virtual
        host.
        """
        check_text("the name of a policy", name)
        check_text(f"policy {name!r}: the pattern", pattern)
        if not isinstance(priority, int):
            raise TypeError(f"policy {name!r}: the priority is {priority!r}, not an integer")
        if not isinstance(definition, Mapping):
            raise TypeError(f"policy {name!r}: the definition is {definition!r}, not a mapping")
        # A copy, as whoever gave it may go on changing it.
        policy = Policy(name, pattern, copy_table(definition), priority, apply_to)
        fact = facts.policy_set(vhost, policy, operator)
        with self._lock:
            self._ensure_open()
            host = self.model.vhost(vhost)
            policy.check(host.profile, operator)
            replaced = host.policies.delete(name, operator)
            host.policies.set(policy, operator)
            self._keep(fact)  # first: what follows from it may fail, and the policy is there
        in_turns(self._lock, partial(next, host.apply_policies(policy, replaced or policy), False))

    def delete_policy(self, name: str, *, vhost: str = "/", operator: bool = False) -> bool:
        """Remove a policy; False if there is none of that name."""
        with self._lock:
            self._ensure_open()
            host = self.model.vhost(vhost)
            policy = host.policies.delete(name, operator)
            if policy is None:
                return False
            self._keep(facts.fact(kinds.POLICY_REMOVED, vhost, name, operator))
        in_turns(self._lock, partial(next, host.apply_policies(policy), False))
        return True

    # -- parameters

    def set_parameter(
        self, component: str, name: str, value: object, *, vhost: str | None = "/"
    ) -> None:
        """Set a parameter of a virtual host, or with None of the broker; the broker only keeps it.

        Args:
            component: what it is for, such as "shovel"; empty for the broker's own.
            name: by which it is found.
            value: anything that JSON has; None takes the parameter away.
            vhost: of one that there is, or KeyError.

        Raises TypeError or ValueError for a value that cannot be kept.
        """
        check_text("the component of a parameter", component)
        check_text("the name of a parameter", name)
        with self._lock:
            self._ensure_open()
            if vhost is not None:
                self.model.vhost(vhost)
            self._set_parameter(vhost, component, name, value)

    def parameters(
        self, component: str | None = None, *, vhost: str | None = "/"
    ) -> dict[tuple[str, str], Any]:
        """The parameters of a virtual host, or with None of the broker, by component and name."""
        with self._lock:
            return {
                (kind, name): value
                for (where, kind, name), value in self.model.parameters.items()
                if where == vhost and component in {None, kind} and kind not in HIDDEN
            }

    def _set_parameter(self, vhost: str | None, component: str, name: str, value: object) -> None:
        fact = facts.fact(kinds.PARAMETER_SET, vhost, component, name, value)
        if value is None:
            self.model.parameters.pop((vhost, component, name), None)
        else:  # as it is read from a log: a copy, or the error that opening would meet
            self.model.parameters[vhost, component, name] = facts.values_of(*fact)[-1]
        self._keep(fact)

    # -- whether it takes messages

    @property
    def blocked(self) -> str | None:
        """Why nothing can be published just now, in words; None: all is well.

        Memory, or a log that cannot be written. What is there can be consumed all the same.
        """
        with self._lock:
            gate = self.model.gate
            return gate.detail if gate.words else None

    @property
    def memory_used(self) -> int | None:
        """Bytes that the queues hold, counted where there is a limit; None without one."""
        return None if self.model.alarm is None else self.model.alarm.used

    # -- time

    def next_deadline(self) -> int | None:
        """When something falls due next, in milliseconds since the epoch by the clock."""
        with self._lock:
            when = self.timers.next
            return None if when is None else when - self._ahead

    def run_due(self, now: int) -> None:
        """Run what is due at `now`; clocks call it. Others have their turn between pieces of it."""
        errors: list[Exception] = []

        def run_next() -> bool:
            try:
                return not self.closed and self.timers.run_next(now + self._ahead)
            except Exception as error:  # noqa: BLE001 -- it is raised when all has run
                errors.append(error)
                return True

        in_turns(self._lock, run_next, self._relieve)
        if errors:
            raise errors[0]

    def _relieve(self) -> None:
        """Between two turns of long work: write what it has caused, if that is much."""
        if self._durability is not None:
            self._durability.committer.keep_up()

    def _timer_failed(self, timer: Timer, error: Exception) -> None:
        self.model.failed(f"a timer, {timer.purpose}, is set again: it", error)

    # -- the log

    def sync(self) -> None:
        """Return when everything so far that is durable is on the disk, whatever `fsync` is.

        Without a log it returns at once. Raises InternalError when it cannot be written.
        """
        self._ensure_here()
        if self._durability is not None:
            self._durability.committer.wait(sync=True)

    def write_out(self) -> None:
        """Return when the operating system has everything so far: it outlives the process.

        `sync` waits for the disk as well. Raises nothing because of a disk that cannot be written:
        publishers wait then.
        """
        if self._durability is not None:
            self._durability.committer.write_out()

    def snapshot(self, path: str | bytes | os.PathLike[str]) -> None:
        """Copy the log as it is now into a directory, from which a broker can be opened.

        The directory has to be empty, or is made. Publishing goes on meanwhile. Raises
        FileExistsError when something is there, ValueError for a broker without a log, LogError
        while the log cannot be written or after `close`, and OSError.
        """
        self._ensure_here()
        if self._durability is None:
            raise ValueError("a broker without a log has nothing to copy: give it data=...")
        self._durability.snapshot(path)

    def rehearsal(self) -> Broker:
        """A broker in memory in which the same is declared, to try what may be refused here."""
        copied = Broker(clock=ManualClock(), profile=self.profile)
        copy_declared(self.model, copied.model)
        return copied

    # -- the end

    def close(self) -> None:
        """Close all connections and stop keeping time. Closing twice does nothing.

        With a log, everything that is durable is on the disk when this returns, whatever `fsync`
        is; LogError says that it is not, and the broker is closed all the same. So it is when a
        callback of `on_close` fails, or a connection cannot be closed in order: that is logged.
        """
        if self.model.elsewhere:
            self.closed = True
            return
        self.model.stop_deliveries(self.model.connections())
        self._call_back()
        with self._lock:
            if self.closed:
                return
            # Once more, for who came meanwhile.
            for connection in self.model.stop_deliveries(self.model.connections()):
                self._attempt(f"closing {connection.name or 'a connection'}", connection.close)
            self.closed = True
            self.model.gate.interrupt()  # a move may wait there, without a connection
        self._call_back()  # what another thread has begun meanwhile
        self._stop_clock()
        if self._durability is not None:
            self._durability.close()

    def _call_back(self) -> None:
        with suppress(IndexError):  # none is left, whoever else takes some meanwhile
            while True:
                self._attempt(CALLBACK, self._on_close.pop())

    def forked(self, parent: int) -> None:
        """In a forked child the broker is its parent's: all calls but `close` say so.

        `close` does nothing there. See `forks.ForkAware`.
        """
        give_free(self._lock)  # who is not told of the other guard does not wait for ever
        if self.closed:
            return
        serve = "broker.listen()"
        if self.directory is not None:
            serve += f" or `minibroker serve --data {self.directory}`"
        guard = ParentsGuard(
            f"the broker {self.where} is in process {parent}, from which this one was forked: open "
            f"it only after the fork, or let one process serve it by {serve}, and the others "
            "connect to that by amqp:// or minibroker://"
        )
        self.model.leave_to_parent(guard)
        self._lock = cast("threading.RLock", guard)
        if self._ticker is not None:
            self._ticker.forked()
        if isinstance(self.clock, ManualClock):
            self.clock.detach(self)
        if self._durability is not None:
            self._durability.forked()

    def _attempt(self, what: str, call: Callable[[], object]) -> None:
        try:
            call()
        except Exception as error:  # noqa: BLE001 -- it is told
            self.model.failed(what, error)

    def _ensure_open(self) -> None:
        with self._lock:
            if self.closed:
                raise ConnectionForced("the broker is closed")

    def _ensure_here(self) -> None:
        """Raise BrokerElsewhere in a forked child."""
        with self._lock:
            pass

    def _stop_clock(self) -> None:
        if self._ticker is not None:
            self._ticker.stop()
        if isinstance(self.clock, ManualClock):
            self.clock.detach(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Broker {self.profile.name} {len(self.vhosts)} virtual hosts>"

    def _check(self) -> None:
        """Assert the invariants of everything in it; for tests."""
        with self._lock:
            self.model._check()


def _check_number(name: str, value: object, unit: str) -> None:
    """Refuse at once what would fail only when memory or disk are full."""
    if not isinstance(value, Number | None):
        raise TypeError(f"{name} must be a number of {unit}, not {value!r}")


def _tags(tags: Iterable[str]) -> tuple[str, ...]:
    """The tags of a user, each a text. Raises TypeError or ValueError that names another."""
    if isinstance(tags, str):
        tags = filter(None, map(str.strip, tags.split(",")))
    found = tuple(tags)
    for tag in found:
        check_text("a tag", tag)
    return found


def _hashed(password: str) -> str:
    return hash_password(password, secrets.token_bytes(SALT_SIZE))


def _guest(vhosts: Iterable[str]) -> User:
    """Who may do everything where there is no user."""
    everything = Permissions(".*", ".*", ".*")
    tags = frozenset({"administrator"})
    return User(GUEST, tags, dict.fromkeys(vhosts, everything), password=NOBODY)


def _copied(topic: TopicPermissions) -> TopicPermissions:
    """A copy, as whoever gave it may go on changing it. Raises TypeError for something else."""
    if not isinstance(topic, TopicPermissions):
        raise TypeError(f"{topic!r} is no TopicPermissions")
    return TopicPermissions(topic.exchange, topic.write, topic.read)
