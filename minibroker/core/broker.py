"""The `CoreBroker` class: virtual hosts, users, the lock and the clock.

`CoreBroker` assembles the model and runs its timers. It is also the only administration interface,
shared by applications, the command line, the HTTP API and the test kit. Administrative changes are
validated or encoded as journal records first, even without a data directory, so that a value that
cannot be stored is rejected before any state changes. Storage is imported only when it is needed.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
from base64 import urlsafe_b64encode
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from functools import cached_property, partial
from importlib import import_module
from numbers import Number
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, cast, get_args

from ..clock import Clock, ManualClock, SystemClock
from ..common.advice import warn_user
from ..common.failures import FailureLog, logger
from ..common.file_urls import data_directory
from ..common.forks import on_fork, reset_lock_after_fork
from ..common.lazy_imports import LazyModule
from ..common.text_values import parse_size, split_commas
from ..common.time_slices import run_in_slices, yield_and_acquire
from ..common.userfiles import absolute_path
from ..errors import ConnectionForced, PreconditionFailed
from ..model.access import Access, Authorize, Permissions, TopicPermissions
from ..model.arguments import QueueKind
from ..model.broker_model import BrokerModel
from ..model.connection import AbstractServerConnection, Connection
from ..model.declare import check_name, encode_utf8
from ..model.limits import MAX_BODY_SIZE, check_limit
from ..model.locks import InheritedLock
from ..model.parameters import INTERNAL_COMPONENTS, METADATA, PROTECTED, USER_LIMITS, vhost_of
from ..model.passwords import SALT_SIZE, hash_password, is_hash
from ..model.policy import PLUGIN_KEYS, ApplyTo, Policy
from ..model.profile import DEFAULT, Profile, get_profile
from ..model.timers import Timer, Timers
from ..model.users import DUMMY_HASH, GUEST, User
from ..model.vhost import VHost
from ..wire.fields import MAX_DEPTH, FieldValue, copy_table
from .local import LocalConnection
from .ticker import Ticker

if TYPE_CHECKING:  # Imported lazily, so that a broker without a server does not load asyncio.
    from ..common import json_values
    from ..common.directory_options import DirectoryOptions
    from ..history import MessageHistory
    from ..model import inactive
    from ..server import Server
    from ..server.listener import _Socket
    from ..server.mqtt.clients import VHostClients
    from ..server.sockets import Listener
    from ..storage import commit
    from ..storage.journal import journal_records, kinds, snapshots
    from ..storage.segments import filesystem
    from . import contents as queue_contents
    from . import dry_run
else:
    commit = LazyModule("minibroker.storage.commit")
    dry_run = LazyModule("minibroker.core.dry_run")
    filesystem = LazyModule("minibroker.storage.segments.filesystem")
    inactive = LazyModule("minibroker.model.inactive")
    json_values = LazyModule("minibroker.common.json_values")
    journal_records = LazyModule("minibroker.storage.journal.journal_records")
    kinds = LazyModule("minibroker.storage.journal.kinds")
    queue_contents = LazyModule("minibroker.core.contents")
    snapshots = LazyModule("minibroker.storage.journal.snapshots")

BLOCKED_TIMEOUT = 60.0
"""The default time, in seconds, that a publisher waits while the broker is blocked."""
WORK_BATCH_SIZE = 256
"""The number of entries that a queue drops or delivers at a time before other threads
get the lock.
"""
OVERDUE_AT_OPENING = 1000
"""The overdue messages that opening releases for each queue. The timer thread does the rest."""
CLOSE_CALLBACK = "an on_close callback"
SEGMENT_SIZE = 64 << 20  # a copy of the log's default, so that storage is imported only when used
_DEFAULT_STORAGE_SETTINGS = "always", None, SEGMENT_SIZE, None, None, None
_exit_handlers: set[Callable[[], None]] = set()


@atexit.register
def _run_exit_handlers() -> None:
    # Registered with `Broker` and not with storage, which is imported later, so that it runs after
    # the program's own exit handlers. They may still use a data directory, or open one.
    for handler in _exit_handlers:
        handler()


class CoreBroker:
    """A broker without network servers. `Broker` adds them, and documents the arguments."""

    def __init__(  # noqa: PLR0913 -- one parameter per broker setting
        self,
        *,
        clock: Clock | None = None,
        profile: str | Profile = DEFAULT,
        memory_limit: int | None = None,
        blocked_timeout: float | None = BLOCKED_TIMEOUT,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem | None = None,
        fsync: str = "always",
        compress: str | None = None,
        segment_size: int = SEGMENT_SIZE,
        history: int = 0,
        disk_limit: int | str | None = None,
        disk_free_limit: int | str | None = None,
        drop_oldest: str | Collection[str] | None = None,
    ) -> None:
        _check_history(history)
        _check_number("memory_limit", memory_limit, "bytes")
        _check_number("blocked_timeout", blocked_timeout, "seconds")
        _check_number("segment_size", segment_size, "bytes")
        settings = fsync, compress, segment_size, disk_limit, disk_free_limit, drop_oldest
        options = None
        if data is not None or settings != _DEFAULT_STORAGE_SETTINGS:
            limits = commit.DiskLimits.parse(disk_limit, disk_free_limit, drop_oldest)
            options = commit.DurabilityOptions(fsync, compress, int(segment_size), limits)
            if data is None and limits != commit.DiskLimits():
                warn_user("disk_limit and disk_free_limit have no effect without a data directory")
        self.clock: Clock = SystemClock() if clock is None else clock
        self.profile = get_profile(profile)
        self.closed = False
        data = data_directory(data) if isinstance(data, str) else data
        path = data if isinstance(data, str | bytes | os.PathLike) else None
        self.directory = None if path is None else str(absolute_path(path))
        """The absolute path of the data directory, or `None` if there is none."""
        self._location = "in memory" if self.directory is None else f"on {self.directory}"
        """A phrase that identifies this broker in the error that a forked child receives."""
        self.started_at = self.clock.now()
        """The time at which the broker was created, in milliseconds since the epoch."""
        self._listeners: list[Listener] = []
        """The network listeners of all protocols."""
        self._mqtt_clients: dict[str, VHostClients] = {}
        """The MQTT state that all servers share, by virtual host name. The servers create it."""
        self._on_close: list[Callable[[], None]] = []
        self._lock = threading.RLock()
        self._durability: commit.Durability | None = None
        self._ticker: Ticker | None = None
        self._clock_offset = 0
        """The number of milliseconds by which the timers' time is ahead of `clock`."""
        self._model = self._new_model(memory_limit, blocked_timeout)
        """The virtual hosts and broker-wide state, for use by servers and storage."""
        self._message_history = self._new_history(history, memory_limit) if history else None
        """The most recent messages with their journeys, or `None` if the history is disabled."""
        self._prepare()
        if self._message_history is not None:
            self._model.observer = self._message_history.observer
        self.users = self._model.users
        self.vhosts = self._model.vhosts
        self.timers = self._model.timers
        if isinstance(self.clock, ManualClock):
            self.clock._attach(self)
        if data is None or options is None:
            self._model.add_vhost("/")
        else:
            self._open(data, options)
        on_fork(self._forked)

    if TYPE_CHECKING:  # Pyright does not match a cached property with a protocol's attribute.
        contents: queue_contents.Contents
        """Operations on queued messages: peek, move, copy, requeue and delete."""
    else:

        @cached_property
        def contents(self) -> queue_contents.Contents:
            """Operations on queued messages: peek, move, copy, requeue and delete."""
            commit_if_backlogged = self._commit_if_backlogged
            return queue_contents.Contents(self._model, self._ensure_open, commit_if_backlogged)

    def _new_model(self, memory_limit: int | None, blocked_timeout: float | None) -> BrokerModel:
        failed = FailureLog().report
        # With a manual clock, work is not split up, because the rest would not run until the clock
        # advances.
        timers, batch_size = Timers(), sys.maxsize
        if not isinstance(self.clock, ManualClock):
            self._ticker = Ticker(self, self.clock, failed)
            timers, batch_size = (
                Timers(self._ticker.on_earlier_deadline, self._timer_failed),
                WORK_BATCH_SIZE,
            )
        return BrokerModel(
            self.clock.now,
            _random_token,
            self._lock,
            self.profile,
            timers=timers,
            wall_clock=getattr(
                self.clock, "wall", None
            ),  # A manual clock has no separate wall time.
            uptime=getattr(self.clock, "_uptime", lambda: None),
            work_batch_size=batch_size,
            memory_limit=memory_limit,
            unblocked=threading.Condition(self._lock),
            blocked_timeout=blocked_timeout,
            wait_for_lock=yield_and_acquire,
            on_error=failed,
            on_warning=logger.warning,
        )

    def _new_history(self, limit: int, memory_limit: int | None) -> MessageHistory:
        from ..history import MessageHistory  # noqa: PLC0415 -- most embedded brokers have none

        clock = self.clock
        # `time.time` takes a fifth as long as `SystemClock.now`, and is called twice per message.
        seconds = time.time if type(clock) is SystemClock else lambda: clock.now() / 1000
        history = MessageHistory(self._lock, seconds, limit)
        history.fit_into(memory_limit)
        return history

    @classmethod
    def _open_directory(
        cls, path: str, options: DirectoryOptions, profile: str | Profile = DEFAULT
    ) -> Self:
        """Open a data directory for a client, whose connection then calls `_require_options`.

        Only the options that cannot wait are used here: `fsync` cannot be weakened later, and the
        others affect the writes during opening and the size of the disk reserve.
        """
        return cls(
            profile=profile, data=path, fsync=options.fsync or "always", compress=options.compress,
            disk_limit=options.disk_limit,
        )  # fmt: skip

    def _prepare(self) -> None:
        """Hook for the test kit to extend `_model` before the first virtual host is created."""

    def _open(
        self,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem,
        options: commit.DurabilityOptions,
    ) -> None:
        _exit_handlers.add(commit.close_all)
        is_manual = isinstance(self.clock, ManualClock)  # It has no timer or commit thread.
        try:
            with self._lock:
                durability = self._open_storage(data, options)
                self._clock_offset = durability.clock.ahead
                durability.run_overdue_timers(sys.maxsize if is_manual else OVERDUE_AT_OPENING)
        except BaseException:
            self._stop_clock()
            self.closed = True
            raise
        try:
            if not is_manual:
                durability.committer.start()
        except RuntimeError:  # The system cannot start another thread.
            self._durability = durability
            self.close()  # Release the directory lock.
            raise
        self._durability = durability  # From now on the timer thread commits, too.
        with self._lock:
            has_policies = any(each.policies.list() for each in self.vhosts.values())
        if has_policies or self._model.parameters:
            for warning in inactive.plugin_warnings(self._model):
                logger.warning("%s", warning)

    def _open_storage(
        self,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem,
        options: commit.DurabilityOptions,
    ) -> commit.Durability:
        return commit.Durability(data, options, self._model, self._lock)

    # -- Connections

    def connect(self, vhost: str = "/", user: str = "guest") -> LocalConnection:
        """Open an in-process connection. No password is required.

        Args:
            vhost: The virtual host to connect to.
            user: The user whose permissions apply to the connection.

        Returns:
            The open connection.

        Raises:
            NotAllowed: The virtual host does not exist, the user has no permissions in it, or the
                connection limit of the broker, virtual host or user has been reached.
            ConnectionForced: The broker is closed.
        """
        return self._connect(vhost, user, None)

    def _connect(self, vhost: str, user: str, authorize: Authorize | None) -> LocalConnection:
        with self._lock:
            host, access = self._admit(vhost, user, None, authorize)
            connection = LocalConnection(host, self._lock, user, access)
            connection._broker_ref = self
            self._register(connection)
            return connection

    def _admit(
        self, vhost: str, user: str, client_id: str | None, authorize: Authorize | None
    ) -> tuple[VHost, Access]:
        self._ensure_open()
        return self._model.admit(vhost, user, client_id, authorize)

    def _register(self, connection: Connection) -> None:
        connection._may_impersonate = self.users.may_impersonate(connection.user)
        connection.vhost.connections.add(connection)

    def connections(self, vhost: str | None = None) -> list[Connection]:
        """List the open client connections.

        The internal connections that administrative operations use are not included.

        Args:
            vhost: Only list connections to this virtual host. `None` lists all.

        Returns:
            The connections, in the order in which they were opened.

        Raises:
            KeyError: The virtual host does not exist.
        """
        with self._lock:
            hosts = self.vhosts.values() if vhost is None else (self._model.vhost(vhost),)
            found = [each for host in hosts for each in host.connections if each._listed]
        return sorted(found, key=lambda each: each.number)

    def close_connection(self, name: str, reason: str = "closed by an administrator") -> None:
        """Force a connection to close, with reply code 320 (`CONNECTION_FORCED`).

        Args:
            name: The connection's `address`, or the `name` that error messages and the test kit use
                for it.
            reason: The explanation that is sent to the client.

        Raises:
            KeyError: There is no such connection.
        """
        found = [each for each in self.connections() if name in {each._address, each.name}]
        if not found:
            raise KeyError(f"no connection {name!r}")
        self._model.close_connections(found, ConnectionForced(reason))

    def on_close(self, callback: Callable[[], None]) -> None:
        """Register a callback to run once when the broker closes.

        The callback runs after deliveries have stopped and before connections are closed. If the
        broker is already closed, it runs immediately. An exception from the callback is logged, not
        raised.

        Args:
            callback: A function that takes no arguments.
        """
        with self._lock:
            if not self.closed:
                self._on_close.append(callback)
                return
        self._call_and_log(CLOSE_CALLBACK, callback)

    # -- Interface for servers

    def _import_features(self) -> None:
        """Import the modules that requests may need, before clients use up the file descriptors."""
        storage = ("..storage.journal.journal_records", "..storage.commit.dropping")
        parameters = ("..common.json_values", "..model.inactive")
        for name in (".contents", ".dry_run", *parameters, *storage):
            import_module(name, __package__)

    def _remove_close_callback(self, callback: Callable[[], None]) -> None:
        """Unregister a callback that was passed to `on_close`, if it is still registered."""
        with suppress(ValueError):
            self._on_close.remove(callback)

    def _new_socket(self, server: Server) -> _Socket | None:
        """Return a custom socket handler for a server's new client, or `None` to use the default.

        The test kit overrides this to inject faults.
        """
        return None

    def _attach(
        self,
        vhost: str,
        user: str,
        client_id: str | None = None,
        served: AbstractServerConnection | None = None,
        authorize: Authorize | None = None,
    ) -> Connection:
        """Open the broker-side connection for a network client.

        `served` is the protocol object that drains the connection's delivery queue, and `client_id`
        is the MQTT client ID. Raises the same errors as `connect`.
        """
        with self._lock:
            host, access = self._admit(vhost, user, client_id, authorize)
            connection = Connection(host, user, access, served)
            connection._client_id = client_id
            self._register(connection)
            return connection

    def _refresh_access(self, connection: Connection) -> None:
        """Reload a connection's permissions, and cancel consumers that have lost read access.

        Source: RabbitMQ's `rabbit_channel`, for `connection.update-secret` (14).
        """
        if connection.access.is_external:  # RabbitMQ does not ask the service again either
            return
        with self._lock:
            connection.access = self.users.access(
                connection.user, connection.vhost.name, self.profile
            )
            for channel in connection.channels:
                channel._access_changed()

    # -- Virtual hosts

    def add_vhost(self, name: str) -> None:
        """Create a virtual host. Does nothing if it already exists.

        Args:
            name: The name of the virtual host.

        Raises:
            PreconditionFailed: The name is longer than 255 bytes in UTF-8.
        """
        with self._lock:
            self._ensure_open()
            check_name("virtual host name", name)
            if name not in self.vhosts:
                self._model.add_vhost(name)
                self._persist(lambda: journal_records.make_record(kinds.VHOST_ADDED, name))

    def describe_vhost(
        self,
        name: str,
        *,
        description: str | None = None,
        tags: Iterable[str] | None = None,
        default_queue_type: QueueKind | None = None,
        protected: bool | None = None,
    ) -> None:
        """Update a virtual host's metadata. Arguments that are `None` are left unchanged.

        Args:
            name: The name of an existing virtual host.
            description: A human-readable description.
            tags: Free-form labels, as an iterable of strings or one comma-separated string.
            default_queue_type: "classic", "quorum" or "stream". Applies to queues that are declared
                without a type.
            protected: Whether the virtual host is protected from deletion.

        Raises:
            KeyError: The virtual host does not exist.
            TypeError: An argument has the wrong type.
            ValueError: An argument has an invalid value.
        """
        changes: dict[str, Any] = {}
        if description is not None:
            encode_utf8("the vhost description", description)
            changes["description"] = description
        if protected is not None:
            changes[PROTECTED] = protected
        if tags is not None:
            changes["tags"] = list(_parse_tags(tags))
        if default_queue_type is not None:
            if default_queue_type not in get_args(QueueKind):
                raise ValueError(f"unknown queue type {default_queue_type!r}")
            changes["default_queue_type"] = default_queue_type
        with self._lock:
            self._ensure_open()
            self._set_parameter(name, *METADATA, {**self._model.vhost(name).metadata, **changes})

    def delete_vhost(self, name: str) -> None:
        """Delete a virtual host and everything in it, and close its connections.

        Args:
            name: The name of the virtual host.

        Raises:
            KeyError: The virtual host does not exist.
            PreconditionFailed: The virtual host is protected from deletion.
        """
        with self._lock:
            host = self._model.vhost(name)
            if host.metadata.get(PROTECTED):
                raise PreconditionFailed(f"vhost '{name}' is protected from deletion")
            connections, queues = list(host.connections), list(host.queues.values())
        error = ConnectionForced(f"vhost '{name}' is deleted")
        self._model.close_connections(connections, error)

        def remove_next() -> bool:
            queue = queues.pop() if queues else None
            if queue is not None and not queue.deleted:
                host.remove_queue(queue)
            return bool(queues)

        run_in_slices(self._lock, remove_next)
        with self._lock:
            if self.vhosts.get(name) is host:  # Another thread may have deleted it already.
                self._model.remove_vhost(
                    host, error
                )  # Also removes objects created in the meantime.
                self._mqtt_clients.pop(name, None)
                self._persist(lambda: journal_records.make_record(kinds.VHOST_REMOVED, name))

    def set_limits(
        self,
        vhost: str | None = "/",
        *,
        queues: int | None = None,
        exchanges: int | None = None,
        connections: int | None = None,
    ) -> None:
        """Set the resource limits of a virtual host or of the whole broker.

        Each call replaces all three limits. `None` or a negative number means no limit. Existing
        objects are kept even if they exceed a new limit.

        Args:
            vhost: The virtual host, or `None` for the whole broker.
            queues: Maximum number of queues.
            exchanges: Maximum number of exchanges.
            connections: Maximum number of connections.

        Raises:
            KeyError: The virtual host does not exist.
            TypeError: A limit is not an integer or `None`.
            ValueError: A limit does not fit in 64 bits.
        """
        check_limit("queues", queues)
        check_limit("exchanges", exchanges)
        check_limit("connections", connections)
        with self._lock:
            self._ensure_open()
            limits = self._model.limits if vhost is None else self._model.vhost(vhost).limits
            limits.queues, limits.exchanges, limits.connections = queues, exchanges, connections
            self._persist(lambda: journal_records.limits_set(vhost, limits))

    def _persist(self, build_record: Callable[[], journal_records.JournalRecord]) -> None:
        """Build a record and append it to the journal, if the broker has a data directory."""
        if self._durability is not None:
            self._durability.committer.journal.append(build_record())

    # -- Users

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
        """Add a user, or update an existing one.

        Adding the first user turns on access control: from then on, only users with permissions can
        connect.

        Args:
            name: The user name: not empty, and at most 255 bytes in UTF-8.
            tags: The user's tags, as an iterable of strings or, as in RabbitMQ, one comma-separated
                string. The "impersonator" tag allows publishing with another user's `user_id`.
            connections: Maximum number of concurrent connections. `None` means no limit.
            channels: Maximum number of channels across all the user's connections. `None` means no
                limit.
            password: The password for network logins. Only its hash is stored. `None` keeps the
                current password. A user without a password can only log in with a client
                certificate.
            password_hash: A password hash in RabbitMQ's format, as an alternative to `password`.

        Raises:
            TypeError: An argument has the wrong type.
            ValueError: The name or password is empty, or a tag, limit or hash is invalid.
            PreconditionFailed: The name is too long.
        """
        check_name("user name", name)
        if not name:
            raise ValueError("the user name must not be empty")
        tags = _parse_tags(tags)
        check_limit("connections", connections)
        check_limit("channels", channels)
        if password_hash is not None and not is_hash(password_hash):
            raise ValueError(f"the password hash for {name!r} is not in RabbitMQ's format")
        hashed = password_hash if password is None else _hash_with_salt(password)
        with self._lock:
            self._ensure_open()
            self.users.add(name, tags, connections)
            self._persist(lambda: journal_records.user_added(self.users.get(name)))
            limits = None if channels is None else {"max-channels": channels}
            if limits != self._model.parameters.get((None, USER_LIMITS, name)):
                self._set_parameter(None, USER_LIMITS, name, limits)
            if hashed is not None:
                self._set_password(name, hashed)

    def accounts(self) -> list[User]:
        """List the users.

        Returns:
            The users, sorted by name. If none has been added, the list contains only the default
            `guest` user, which has full permissions.
        """
        with self._lock:
            if self.users.by_name or not self.users.implicit_guest:
                return [self.users.by_name[name] for name in sorted(self.users.by_name)]
            return [_default_guest(self.vhosts)]

    def _materialize_guest(self) -> None:
        """Turn the default `guest` into a regular user, so that it remains when other users are
        added.

        Does nothing if the broker already has a user, or if its configuration disables `guest`.
        """
        with self._lock:
            if self.users.by_name or not self.users.implicit_guest:
                return
            self.add_user(GUEST, _default_guest(()).tags, password_hash=DUMMY_HASH)
            for vhost in self.vhosts:
                self.set_permissions(GUEST, vhost)

    def user_limits(self, name: str) -> dict[str, int]:
        """Return a user's connection and channel limits.

        Args:
            name: The user name.

        Returns:
            The limits that are set, under RabbitMQ's names "max-connections" and "max-channels".
        """
        with self._lock:
            limits = dict(self._model.parameters.get((None, USER_LIMITS, name), {}))
            connections = self.users.max_connections(name)
            return limits if connections is None else {"max-connections": connections, **limits}

    def change_password(self, name: str, password: str | None) -> None:
        """Change or remove a user's password. Open connections are not affected.

        Args:
            name: The user name.
            password: The new password, or `None` to remove the password.

        Raises:
            KeyError: The user does not exist.
            ValueError: The password is empty.
        """
        hashed = None if password is None else _hash_with_salt(password)
        with self._lock:
            self._ensure_open()
            self._set_password(name, hashed)

    def _set_password(self, name: str, hashed: str | None) -> None:
        self.users.get(name).password = hashed
        self._persist(lambda: journal_records.make_record(kinds.PASSWORD_SET, name, hashed))

    def delete_user(self, name: str) -> None:
        """Delete a user and close its connections.

        Deleting the last user turns access control off again: in-process connections are
        unrestricted, and `guest` can log in over the network with full permissions.

        Args:
            name: The user name.

        Raises:
            KeyError: The user does not exist.
        """
        with self._lock:
            self._ensure_open()
            self.users.remove(name)
            self._persist(lambda: journal_records.make_record(kinds.USER_REMOVED, name))
            if (None, USER_LIMITS, name) in self._model.parameters:
                self._set_parameter(None, USER_LIMITS, name, None)
            connections = [each for each in self._model.connections() if each.user == name]
            self._model.close_connections(
                connections, ConnectionForced(f"user '{name}' is deleted")
            )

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
        """Set a user's permissions in a virtual host. They also apply to open connections.

        `configure`, `write` and `read` are regular expressions that match queue and exchange names.
        See `Permissions`.

        Args:
            user: The user name.
            vhost: The virtual host.
            configure: The resources that the user may declare and delete.
            write: The resources that the user may write to, for example by publishing.
            read: The resources that the user may read from, for example by consuming.
            topics: The topic permissions, which replace the user's current ones in this virtual
                host.

        Raises:
            KeyError: The user or virtual host does not exist.
            TypeError: An argument has the wrong type.
            ValueError: A pattern is not a valid regular expression.
        """
        for verb, pattern in (("configure", configure), ("write", write), ("read", read)):
            encode_utf8(f"the {verb} permission", pattern)
        permissions = Permissions(configure, write, read)
        allowed = [_copy_topic_permissions(each) for each in topics]
        record = journal_records.permissions_set(user, vhost, permissions, allowed)
        with self._lock:
            self._ensure_open()
            self._model.vhost(vhost)
            account = self.users.get(user)
            account.permissions[vhost] = permissions
            account.topics[vhost] = allowed
            self._model.apply_permissions(user, vhost)
            self._persist(lambda: record)

    def set_topic_permissions(
        self, user: str, vhost: str, exchange: str, *, write: str = ".*", read: str = ".*"
    ) -> None:
        """Restrict the routing keys that a user may use with a topic exchange.

        See `TopicPermissions` for the variables that patterns can contain.

        Args:
            user: The user name.
            vhost: The virtual host.
            exchange: The name of the topic exchange.
            write: A regular expression for the routing keys that the user may publish with.
            read: A regular expression for the binding keys that the user may bind with.

        Raises:
            KeyError: The user or virtual host does not exist.
            TypeError: An argument has the wrong type.
            ValueError: A pattern is not a valid regular expression.
        """
        for label, text in (("the exchange name", exchange), ("write", write), ("read", read)):
            encode_utf8(label, text)
        topic = TopicPermissions(exchange, write, read)
        with self._lock:
            others = self._other_topics(user, vhost, exchange)
            self._set_topics(user, vhost, [*others, topic])

    def clear_topic_permissions(
        self, user: str, vhost: str = "/", exchange: str | None = None
    ) -> None:
        """Remove a user's topic permissions, so that all routing keys are allowed again.

        Args:
            user: The user name.
            vhost: The virtual host.
            exchange: The topic exchange, or `None` for all exchanges in the virtual host.

        Raises:
            KeyError: The user or virtual host does not exist.
        """
        with self._lock:
            others = [] if exchange is None else self._other_topics(user, vhost, exchange)
            self._set_topics(user, vhost, others)

    def _other_topics(self, user: str, vhost: str, exchange: str) -> list[TopicPermissions]:
        current = self.users.get(user).topics.get(vhost, ())
        return [each for each in current if each.exchange != exchange]

    def _set_topics(self, user: str, vhost: str, topics: list[TopicPermissions]) -> None:
        self._ensure_open()
        self._model.vhost(vhost)
        account = self.users.get(user)
        record = journal_records.permissions_set(
            user, vhost, account.permissions.get(vhost), topics
        )
        account.topics[vhost] = topics
        self._model.apply_permissions(user, vhost)
        self._persist(lambda: record)

    def clear_permissions(self, user: str, vhost: str = "/") -> None:
        """Revoke all of a user's permissions in a virtual host.

        Open connections stay open and their consumers continue, but other operations fail with 403.

        Args:
            user: The user name.
            vhost: The virtual host.

        Raises:
            KeyError: The user or virtual host does not exist.
        """
        with self._lock:
            self._ensure_open()
            self._model.vhost(vhost)
            account = self.users.get(user)
            account.permissions.pop(vhost, None)
            account.topics.pop(vhost, None)
            self._model.apply_permissions(user, vhost)
            self._persist(
                lambda: journal_records.make_record(kinds.PERMISSIONS_CLEARED, user, vhost)
            )

    # -- Policies

    def set_policy(  # noqa: PLR0913 -- one parameter per policy field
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
        """Create or replace a policy, and apply it to the matching queues and exchanges
        immediately.

        Args:
            name: The policy name.
            pattern: A regular expression that selects queues and exchanges by name.
            definition: The policy keys and their values, such as `{"max-length": 1000}`.
            vhost: The virtual host.
            priority: If several policies match, the one with the highest priority applies.
            apply_to: The type of object that the policy applies to, such as "queues", "exchanges"
                or "all".
            operator: Set an operator policy instead of a regular policy.

        Raises:
            KeyError: The virtual host does not exist.
            TypeError: An argument has the wrong type.
            ValueError: The pattern, the definition or `apply_to` is invalid.
        """
        # Only definitions and the HTTP API accept these keys, with a warning.
        unchecked: object = definition
        if isinstance(unchecked, Mapping) and (keys := PLUGIN_KEYS & unchecked.keys()):
            raise ValueError(f"policy {name!r}: {min(keys)!r} requires a RabbitMQ plugin")
        changed = self._store_policy(
            name, pattern, definition, vhost=vhost, priority=priority, apply_to=apply_to,
            operator=operator,
        )  # fmt: skip
        if (host := self.vhosts.get(vhost)) is not None:  # Another thread may have deleted it.
            run_in_slices(self._lock, partial(next, host.apply_policies(*changed), False))

    def _store_policy(  # noqa: PLR0913 -- one parameter per policy field
        self,
        name: str,
        pattern: str,
        definition: Mapping[str, FieldValue],
        *,
        vhost: str,
        priority: int,
        apply_to: ApplyTo,
        operator: bool,
    ) -> list[Policy]:
        """Store a policy as `set_policy` does, but leave existing queues and exchanges unchanged.

        Returns the new policy and any replaced one, which the caller must pass to
        `VHost.apply_policies`.
        """
        encode_utf8("the policy name", name)
        encode_utf8(f"policy {name!r}: the pattern", pattern)
        if not isinstance(priority, int):
            raise TypeError(f"policy {name!r}: the priority must be an integer, not {priority!r}")
        if not isinstance(definition, Mapping):
            raise TypeError(
                f"policy {name!r}: the definition must be a mapping, not {definition!r}"
            )
        # Copy the definition, because the caller may modify it later.
        policy = Policy(name, pattern, copy_table(definition), priority, apply_to)
        record = journal_records.policy_set(vhost, policy, operator)
        with self._lock:
            self._ensure_open()
            host = self._model.vhost(vhost)
            policy.check(host.profile, operator)
            replaced = host.policies.delete(name, operator)
            host.policies.set(policy, operator)
            self._persist(lambda: record)
        return [policy] if replaced is None else [policy, replaced]

    def delete_policy(self, name: str, *, vhost: str = "/", operator: bool = False) -> bool:
        """Delete a policy.

        Args:
            name: The policy name.
            vhost: The virtual host.
            operator: Delete an operator policy instead of a regular policy.

        Returns:
            True if the policy was deleted, or False if it did not exist.

        Raises:
            KeyError: The virtual host does not exist.
        """
        with self._lock:
            self._ensure_open()
            host = self._model.vhost(vhost)
            policy = host.policies.delete(name, operator)
            if policy is None:
                return False
            self._persist(
                lambda: journal_records.make_record(kinds.POLICY_REMOVED, vhost, name, operator)
            )
        run_in_slices(self._lock, partial(next, host.apply_policies(policy), False))
        return True

    # -- Parameters

    def set_parameter(
        self, component: str, name: str, value: object, *, vhost: str | None = "/"
    ) -> None:
        """Set or remove a runtime parameter. The broker stores the value but does not act on it.

        A parameter of a RabbitMQ plugin, such as a shovel, is logged as having no effect.

        Args:
            component: The component that the parameter belongs to, such as "shovel". Empty for the
                broker's own global parameters.
            name: The parameter name.
            value: Any JSON-compatible value, of which a copy is stored. `None` removes the
                parameter.
            vhost: The virtual host, or `None` for a global parameter.

        Raises:
            KeyError: The virtual host does not exist.
            TypeError: The value has a type that cannot be stored.
            ValueError: The value cannot be stored, such as NaN or an integer of more than 64 bits.
        """
        self._store_parameter(component, name, value, vhost=vhost)
        if value is not None and (
            warning := inactive.plugin_parameter_warning(vhost, component, name)
        ):
            logger.warning("%s", warning)

    def _store_parameter(
        self, component: str, name: str, value: object, *, vhost: str | None
    ) -> None:
        """Validate and store a parameter, without logging that it is inactive."""
        encode_utf8("the parameter component", component)
        encode_utf8("the parameter name", name)
        json_values.check_json({"value": value}, MAX_DEPTH)
        with self._lock:
            self._ensure_open()
            if vhost is not None:
                self._model.vhost(vhost)
            self._set_parameter(vhost, component, name, value)

    def parameters(
        self, component: str | None = None, *, vhost: str | None = "/"
    ) -> dict[tuple[str, str], Any]:
        """Return runtime parameters.

        Args:
            component: Only return this component's parameters. `None` returns all.
            vhost: The virtual host, or `None` for the global parameters.

        Returns:
            The parameter values, keyed by (component, name).
        """
        with self._lock:
            stored = self._model.parameters
            return {
                (kind, name): stored[vhost, kind, name]
                for _, kind, name in stored.select(vhost_of, vhost)
                if component in {None, kind} and kind not in INTERNAL_COMPONENTS
            }

    def _set_parameter(self, vhost: str | None, component: str, name: str, value: object) -> None:
        record = journal_records.make_record(kinds.PARAMETER_SET, vhost, component, name, value)
        if value is None:
            self._model.parameters.pop((vhost, component, name), None)
        else:  # Decode the record: this copies the value, or raises the error that a restart would.
            self._model.parameters[vhost, component, name] = journal_records.decode_values(*record)[
                -1
            ]
        self._persist(lambda: record)

    # -- Flow control

    @property
    def blocked(self) -> str | None:
        """The reason why publishers are blocked, or `None` if they are not.

        The cause is either a memory alarm or a data directory that cannot be written. Consumers are
        not affected.
        """
        with self._lock:
            flow_control = self._model.flow_control
            return flow_control.detail if flow_control.blocked_reason else None

    @property
    def memory_used(self) -> int | None:
        """The number of bytes that count towards `memory_limit`, or `None` without a limit."""
        return None if self._model.alarm is None else self._model.alarm.used

    # -- Timers

    def _next_deadline(self) -> int | None:
        """Return when the next timer is due, in milliseconds since the epoch on
        `clock`, or `None`.
        """
        with self._lock:
            when = self.timers.next
            return None if when is None else when - self._clock_offset

    def _run_due(self, now: int) -> None:
        """Run the timers that are due at `now`, releasing the lock periodically.
        Called by clocks.
        """
        errors: list[Exception] = []

        def run_next() -> bool:
            nonlocal now
            if self.timers.backlog_until is not None:  # Other timers come due in the meantime.
                now = self.clock.now()
            try:
                return not self.closed and self.timers.run_next(now + self._clock_offset)
            except Exception as error:  # noqa: BLE001 -- raised after the other timers have run
                errors.append(error)
                return True

        run_in_slices(self._lock, run_next, self._commit_if_backlogged)
        if errors:
            raise errors[0]

    def _commit_if_backlogged(self) -> None:
        """Commit between two time slices of a long operation, if it has produced many changes."""
        if self._durability is not None:
            self._durability.committer.commit_if_backlogged()

    def _timer_failed(self, timer: Timer, error: Exception) -> None:
        self._model.on_error(f"timer {timer.description} (will be retried)", error)

    # -- Storage

    def sync(self) -> None:
        """Block until all durable changes made so far are on disk, regardless of the `fsync`
        setting.

        Returns immediately if the broker has no data directory.

        Raises:
            InternalError: The data directory cannot be written.
        """
        self._ensure_not_forked()
        if self._durability is not None:
            self._durability.committer.wait(sync=True)

    def write_out(self) -> str | None:
        """Write all durable changes to the operating system, so that they survive a process crash.

        Unlike `sync`, this does not wait for the disk. A write failure is not raised; it blocks
        publishers instead, and the broker keeps retrying.

        Returns:
            `None` if the changes were written, otherwise the reason why they were not.
        """
        return None if self._durability is None else self._durability.committer.write_out()

    @property
    def disk_free_limit(self) -> int:
        """The free disk space below which publishers are blocked, in bytes, or 0."""
        return self._durability.committer.writer.space.limits.free if self._durability else 0

    def require_disk_limits(
        self,
        disk_limit: int | str | None = None,
        disk_free_limit: int | str | None = None,
        drop_oldest: str | Collection[str] | None = None,
    ) -> None:
        """Apply disk limits that are stricter than the current ones.

        Does nothing without a data directory.

        Args:
            disk_limit: The maximum size of the data directory.
            disk_free_limit: The minimum free space on its disk.
            drop_oldest: Further queues that drop their oldest messages at `disk_limit`.

        Raises:
            ValueError: A value is invalid.
        """
        if self._durability is not None:
            self._durability.require_limits(
                commit.DiskLimits.parse(disk_limit, disk_free_limit, drop_oldest)
            )

    def require_fsync(self, fsync: str) -> None:
        """Switch to an fsync policy if it is stronger than the current one.

        "always" is the strongest policy, followed by the intervals from short to long, and "never".
        Does nothing without a data directory.

        Args:
            fsync: A value of the `fsync` argument.

        Raises:
            ValueError: The value is invalid.
        """
        if self._durability is not None:
            self._durability.require_fsync(fsync)

    def _require_options(self, options: DirectoryOptions) -> None:
        """Apply a client's options, unless another client or the application has asked for more.

        Raises `ValueError` if an option is invalid. The broker must have a data directory.
        """
        assert self._durability is not None
        if options.fsync is not None:
            self.require_fsync(options.fsync)
        self._durability.require_compression(options.compress)
        self.require_disk_limits(options.disk_limit, options.disk_free_limit, options.drop_oldest)
        self._require_message_size(options.max_message_size)

    def _require_message_size(self, max_message_size: int | str | None) -> None:
        """Raise the message size limit for new channels. Raises `ValueError` if it is invalid.

        An open channel keeps its limit, because it may be discarding the frames of a large body.
        """
        if max_message_size is None:
            return
        size = 0
        with suppress(ValueError):
            size = parse_size(str(max_message_size))
        if not 0 < size <= MAX_BODY_SIZE:
            raise ValueError(
                f"max_message_size must be a size of at most {MAX_BODY_SIZE >> 20}MiB, such as "
                f"64MB, not {max_message_size!r}"
            )
        with self._lock:
            if size > self.profile.max_message_size:
                self.profile = self._model.profile = replace(self.profile, max_message_size=size)
                for vhost in self.vhosts.values():
                    vhost.profile = self.profile

    def snapshot(self, path: str | bytes | os.PathLike[str]) -> None:
        """Copy the data directory's current state to a directory from which a broker can be opened.

        Publishing continues while the copy is made.

        Args:
            path: The target directory, or its `file:` URL. It must be empty or not exist yet.

        Raises:
            FileExistsError: The target directory is not empty.
            ValueError: The broker has no data directory, or `path` is another kind of URL.
            LogError: The broker is closed, or its data directory cannot be written.
            OSError: The copy failed.
        """
        target = data_directory(path) if isinstance(path, str) else path
        with closing(self.read_snapshot()) as chunks:
            snapshots.write_snapshot(target, chunks)

    def directory_is_in_place(self) -> bool:
        """Return whether the data directory's path still leads to this broker's log."""
        return self._durability is not None and self._durability.is_in_place()

    def read_snapshot(self) -> snapshots.Chunks:
        """Return the content of a `snapshot`, which is taken when the first chunk is requested."""
        self._ensure_not_forked()
        if self._durability is None:
            raise ValueError(
                "cannot take a snapshot of an in-memory broker: create it with data=..."
            )
        return self._durability.read_snapshot()

    def _dry_run_copy(self) -> CoreBroker:
        """Return an in-memory broker with the same definitions, on which changes can be tried
        first.
        """
        copied = CoreBroker(clock=ManualClock(), profile=self.profile)
        dry_run.copy_definitions(self._model, copied._model)
        return copied

    # -- Closing

    def close(self) -> None:
        """Close all connections and servers, stop the timers and release the data directory.

        When this returns, all durable state is on disk, regardless of the `fsync` setting. If an
        `on_close` callback or closing a connection fails, the error is logged and the broker still
        closes. Closing the broker again has no effect.

        Raises:
            LogError: Some changes could not be written to disk. The broker is closed anyway.
        """
        if self._model.inherited_by_fork:
            self.closed = True
            return
        self._model.stop_deliveries(self._model.connections())
        self._run_close_callbacks()
        with self._lock:
            if self.closed:
                return
            # Stop deliveries again, for connections that were opened in the meantime.
            for connection in self._model.stop_deliveries(self._model.connections()):
                self._call_and_log(f"closing {connection.name or 'a connection'}", connection.close)
            self.closed = True
            # A move may be blocked there, without a connection.
            self._model.flow_control.interrupt()
        self._run_close_callbacks()  # Run callbacks that another thread has added in the meantime.
        self._stop_clock()
        self._close_storage()

    def _close_storage(self) -> None:
        if self._durability is not None:
            self._durability.close()

    def _run_close_callbacks(self) -> None:
        # Ends when the list is empty, even if other threads pop from it.
        with suppress(IndexError):
            while True:
                self._call_and_log(CLOSE_CALLBACK, self._on_close.pop())

    def _forked(self, parent: int) -> None:
        """Disable the broker in a forked child, because it belongs to the parent.

        Afterwards `close` does nothing, and all other calls raise `BrokerElsewhere`. See
        `forks.on_fork`.
        """
        reset_lock_after_fork(self._lock)  # Code that still uses the old lock must not deadlock.
        if self.closed:
            return
        serve = "broker.listen() and connect to it with an amqp:// or minibroker:// URL"
        if self.directory is not None:
            serve = "broker.share() and connect to it with a file: URL that has ?shared=true"
        lock = InheritedLock(
            f"the broker {self._location} belongs to the parent process {parent} and cannot be "
            f"used after a fork: open it after forking, or serve it from one process with {serve}"
        )
        self._model.disable_after_fork(lock)
        self._lock = cast("threading.RLock", lock)
        if self._ticker is not None:
            self._ticker.forked()
        if isinstance(self.clock, ManualClock):
            self.clock._detach(self)
        if self._durability is not None:
            self._durability.forked()

    def _call_and_log(self, operation: str, call: Callable[[], object]) -> None:
        try:
            call()
        except Exception as error:  # noqa: BLE001 -- logged below
            self._model.on_error(operation, error)

    def _ensure_open(self) -> None:
        with self._lock:
            if self.closed:
                raise ConnectionForced("the broker is closed")

    def _ensure_not_forked(self) -> None:
        """Raise `BrokerElsewhere` if this process is a forked child."""
        with self._lock:
            pass

    def _stop_clock(self) -> None:
        if self._ticker is not None:
            self._ticker.stop()
        if isinstance(self.clock, ManualClock):
            self.clock._detach(self)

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


def _check_number(name: str, value: object, unit: str) -> None:
    """Reject a non-numeric setting now, instead of failing later when memory or disk is full."""
    if not isinstance(value, Number | None):
        raise TypeError(f"{name} must be a number of {unit}, not {value!r}")


def _check_history(count: object) -> None:
    if type(count) is not int:
        raise TypeError(f"history must be a number of messages, such as 10_000, not {count!r}")
    if count < 0:
        raise ValueError(f"history must be 0 or more messages, not {count}")


def _parse_tags(tags: Iterable[str]) -> tuple[str, ...]:
    """Return tags as a tuple of strings, splitting a single string at commas.

    Raises `TypeError` or `ValueError` for a tag that is not a valid string.
    """
    if isinstance(tags, str):
        tags = split_commas(tags)
    found = tuple(tags)
    for tag in found:
        encode_utf8("a tag", tag)
    return found


def _hash_with_salt(password: str) -> str:
    return hash_password(password, os.urandom(SALT_SIZE))


def _random_token() -> str:
    """Return `secrets.token_urlsafe(16)`, without that module's slow import of OpenSSL."""
    return urlsafe_b64encode(os.urandom(16)).rstrip(b"=").decode()


def _default_guest(vhosts: Iterable[str]) -> User:
    """Return the default `guest` user, which has full permissions while no user has been added."""
    everything = Permissions(".*", ".*", ".*")
    tags = frozenset({"administrator"})
    return User(GUEST, tags, dict.fromkeys(vhosts, everything), password=DUMMY_HASH)


def _copy_topic_permissions(topic: TopicPermissions) -> TopicPermissions:
    """Copy topic permissions, which the caller may modify later. Raises `TypeError` for other
    types.
    """
    if not isinstance(topic, TopicPermissions):
        raise TypeError(f"expected TopicPermissions, got {topic!r}")
    return TopicPermissions(topic.exchange, topic.write, topic.read)
