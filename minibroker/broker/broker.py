"""The `Broker` class, which applications embed: the core broker with its network servers."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from numbers import Number
from pathlib import Path
from typing import TYPE_CHECKING, Self

from ..clock import Clock
from ..common.file_urls import data_directory, file_url
from ..common.forks import on_fork
from ..common.lazy_imports import LazyModule
from ..core.broker import CoreBroker
from ..errors import LogLocked
from ..model.profile import DEFAULT, Profile

if TYPE_CHECKING:  # Imported lazily, so that a broker without a server does not load asyncio.
    import ssl

    from ..common.directory_options import DirectoryOptions
    from ..server import HostedServer, ServerSettings, Serving
    from ..shared import ServingLock
    from ..shared.listener import DirectoryListener, HttpApi
    from ..storage import commit
    from ..storage.segments import filesystem
else:
    commit = LazyModule("minibroker.storage.commit")
    filesystem = LazyModule("minibroker.storage.segments.filesystem")

BLOCKED_TIMEOUT = 60.0
"""The default time, in seconds, that a publisher waits while the broker is blocked."""
SEGMENT_SIZE = 64 << 20  # a copy of the log's default, so that storage is imported only when used
_DEFAULT_STORAGE_SETTINGS = "always", None, SEGMENT_SIZE, None, None, None


class Broker(CoreBroker):
    """An in-process message broker with RabbitMQ's behaviour.

    A broker is thread-safe, and a process can have any number of independent brokers. Use it as a
    context manager, or call `close` when you are done with it.

    Args:
        clock: The source of time. Defaults to the system clock, in which case timers such as
            message expiry run in a daemon thread that starts when the first timer is set. Pass a
            `ManualClock` to control time in a test.
        profile: The RabbitMQ version to emulate, as a name from `PROFILES` or a `Profile`.
        memory_limit: Maximum number of bytes that messages may use in memory, including their
            properties, delayed messages and open transactions. Publishers are blocked above this
            limit. `None` means no limit.
        blocked_timeout: Seconds that a publisher waits, during a memory or disk alarm, before
            `publish` raises `PublisherBlocked`. `None` waits indefinitely.
        data: The data directory or its `file:` URL, created if necessary. Durable queues and
            persistent messages in it survive a restart. A relative path is resolved immediately.
            `None` keeps everything in memory.
        fsync: The guarantee that a publisher confirm gives when `data` is set. With "always", the
            message is on disk. With an interval such as "interval:100ms", it has been written to
            the operating system and is synced within that interval. With "never", it has only been
            written to the operating system. See docs/embedding/durability.md.
        compress: "lz4" to compress stored message bodies of 1 KiB or more.
        segment_size: The size, in bytes, of each segment file in the data directory.
        history: The number of recent messages to keep in memory with their journeys, for the web
            UI and `minibroker tail`. 0 disables the history. See docs/server/message-history.md.
        disk_limit: The maximum size of the data directory, in bytes or as a string such as "500MB".
            Publishers are blocked before it is exceeded, as on a full disk.
        disk_free_limit: Publishers are blocked while the data directory's disk has less free space
            than this, in the same units.
        drop_oldest: The queues that drop their oldest messages at `disk_limit`, so that publishers
            are not blocked: a list of names, or a comma-separated string.

    Raises:
        TypeError: A setting has the wrong type.
        ValueError: A setting has an invalid value.
        LogLocked: Another broker has the data directory open.
        LogCorrupt: The data directory is corrupt.
        LogVersionUnknown: The data directory was written by a newer version.
        OSError: The data directory cannot be read or written.

    Example:
        ```python
        from minibroker import Broker

        with Broker() as broker, broker.connect() as connection:
            channel = connection.channel()
            channel.declare_queue("jobs", durable=True)
            channel.publish("", "jobs", b"hello")
            entry = channel.get("jobs", no_ack=True).entry
            assert entry.message.body == b"hello"
        ```
    """

    _serving_lock: ServingLock | None = None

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
        storage = None
        if data is not None or settings != _DEFAULT_STORAGE_SETTINGS:
            limits = commit.DiskLimits.parse(disk_limit, disk_free_limit, drop_oldest)
            storage = commit.DurabilityOptions(fsync, compress, int(segment_size), limits)
            if data is None and limits != commit.DiskLimits():
                raise ValueError(
                    "disk_limit and disk_free_limit require a data directory: pass data=, or use "
                    "memory_limit to limit a broker in memory"
                )
        data = data_directory(data) if isinstance(data, str) else data
        path = data if isinstance(data, str | bytes | os.PathLike) else None
        super().__init__(clock, profile, memory_limit, blocked_timeout, path, history)
        on_fork(self._forked)
        if data is None or storage is None:
            self._model.add_vhost("/")
        else:
            self._open(data, storage)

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

    def listen(  # noqa: PLR0913 -- one parameter per listener setting
        self,
        host: str = "localhost",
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
        """Start an AMQP server in a background thread with its own event loop.

        A broker can have any number of servers. A server stops when you call its `close` method,
        when you leave its `with` block, or when the broker closes. With a `ManualClock`, heartbeats
        and timeouts occur only when the clock advances.

        Args:
            host: The address to bind. "localhost" binds 127.0.0.1 and ::1, and "*" binds all
                addresses.
            port: The TCP port. 0 picks a free port, which is shown in the server's `url`.
            unix: The path of a Unix socket to use instead of `host` and `port`.
            tls: A server-side SSL context for all ports but `management`. See
                `minibroker.server.tls`.
            settings: Protocol limits, heartbeats and timeouts.
            management: A port on the same host for the web UI and RabbitMQ's HTTP API. With `tls`,
                this unencrypted port is on localhost. 0 picks a free port, which is shown in the
                server's `management_url`. Requires the `management` extra.
            mqtt: A port on the same host for MQTT clients. 0 picks a free port, which is shown in
                the server's `mqtt_url`.
            stomp: A port on the same host for STOMP clients. 0 picks a free port, which is shown in
                the server's `stomp_url`.
            web_stomp: A port on the same host for STOMP over WebSocket. 0 picks a free port, which
                is shown in the server's `web_stomp_url`. Requires the `management` extra.

        Returns:
            The running server.

        Raises:
            OSError: The address cannot be bound.
            ImportError: A required extra is not installed. The message names it.
            ConnectionForced: The broker is closed.
        """
        from ..server.hosting import Address, HostedServer  # noqa: PLC0415 -- loads asyncio
        from ..server.protocols import MANAGEMENT, MQTT, STOMP, WEB_STOMP  # noqa: PLC0415 -- lazy

        self._ensure_open()
        _reject_unused_tls(tls, unix, {mqtt, stomp, web_stomp})
        address = Address(host, port, unix, tls, {MQTT: mqtt, STOMP: stomp})
        server = HostedServer(self, address, settings)
        self.on_close(server.close)
        try:
            if management is not None:
                from ..management import serve  # noqa: PLC0415 -- an optional extra

                plain_host = host if tls is None else "localhost"
                server._http[MANAGEMENT] = serve(self, plain_host, management, settings=settings)
            if web_stomp is not None:
                from ..management import serve_websocket  # noqa: PLC0415 -- an optional extra

                server._http[WEB_STOMP] = serve_websocket(
                    self, WEB_STOMP, (host, web_stomp), "/ws", settings, tls
                )
        except BaseException:
            server.close()
            raise
        return server

    def serve(  # noqa: PLR0913 -- one parameter per listener setting
        self,
        host: str = "localhost",
        port: int = 0,
        *,
        unix: str | None = None,
        tls: ssl.SSLContext | None = None,
        settings: ServerSettings | None = None,
        mqtt: int | None = None,
        stomp: int | None = None,
    ) -> Serving:
        """Start an AMQP server on the application's running event loop.

        Use `server = await broker.serve(port=0)` and later `await server.close()`, or use `async
        with broker.serve(port=0) as server`, which closes the server on exit.

        Args:
            host: The address to bind. "localhost" binds 127.0.0.1 and ::1, and "*" binds all
                addresses.
            port: The TCP port. 0 picks a free port, which is shown in the server's `url`.
            unix: The path of a Unix socket to use instead of `host` and `port`.
            tls: A server-side SSL context for all ports. See `minibroker.server.tls`.
            settings: Protocol limits, heartbeats and timeouts.
            mqtt: A port on the same host for MQTT clients. 0 picks a free port.
            stomp: A port on the same host for STOMP clients. 0 picks a free port.

        Returns:
            An object that starts the server when it is awaited or entered with `async with`.

        Raises:
            OSError: The address cannot be bound. Raised when the server starts.
            ConnectionForced: The broker is closed.
        """
        from ..server.hosting import Address, Serving  # noqa: PLC0415 -- loads asyncio
        from ..server.protocols import MQTT, STOMP  # noqa: PLC0415 -- only servers need it

        self._ensure_open()
        _reject_unused_tls(tls, unix, {mqtt, stomp})
        return Serving(self, Address(host, port, unix, tls, {MQTT: mqtt, STOMP: stomp}), settings)

    def share(
        self, settings: ServerSettings | None = None, *, lock: ServingLock | None = None
    ) -> None:
        """Let other processes use this broker through its data directory, until the broker closes.

        They connect with `file:///directory?shared=true`, and need write access to the directory
        instead of a password. A background thread serves them. Sharing again has no effect.

        Args:
            settings: Protocol limits and timeouts.
            lock: The result of `minibroker.shared.take_over`, if it was called before the broker
                was opened. The broker releases it when it closes.

        Raises:
            ValueError: The broker has no data directory.
            OSError: The directory's socket cannot be created.
            ConnectionForced: The broker is closed.
        """
        from ..server.hosting import HostedServer  # noqa: PLC0415 -- loads asyncio
        from ..shared import take_over  # noqa: PLC0415 -- as above

        self._ensure_open()
        if self.directory is None:
            raise ValueError("only a broker with a data directory can be shared")
        if self._serving_lock is not None:
            return
        lock = lock or take_over(self.directory)
        try:
            server = HostedServer(self, self._new_listener(), settings)
        except BaseException:
            lock.release()
            raise
        self._serving_lock = lock
        self.on_close(server.close)

    def _new_listener(self, on_stop: Callable[[], None] | None = None) -> DirectoryListener:
        """Create the listener for the clients of the data directory."""
        from ..shared.listener import DirectoryListener  # noqa: PLC0415 -- loads asyncio
        from .preloading import preload_broker  # noqa: PLC0415 -- only for a shared directory

        def new_http_api() -> HttpApi:
            from ..management.directory_api import DirectoryApi  # noqa: PLC0415 -- rarely needed

            return DirectoryApi(self)

        assert self.directory is not None
        return DirectoryListener(Path(self.directory), self, new_http_api, on_stop, preload_broker)

    def _open_storage(
        self,
        data: str | bytes | os.PathLike[str] | filesystem.FileSystem,
        options: commit.DurabilityOptions,
    ) -> commit.Durability:
        try:
            return super()._open_storage(data, options)
        except LogLocked as locked:
            from ..shared import stop_if_idle  # noqa: PLC0415 -- rarely needed

            if self.directory is None or locked.process == os.getpid():
                raise
            # The holder may be a broker process whose last client has just left.
            if not stop_if_idle(self.directory):
                url = f"{file_url(self.directory)}?shared=true"
                locked.args = (f"{locked}. To share it between processes, use {url} in each",)
                raise
        return super()._open_storage(data, options)

    def _close_storage(self) -> None:
        try:
            super()._close_storage()
        finally:
            if self._serving_lock is not None:
                self._serving_lock.release()


def _reject_unused_tls(
    tls: ssl.SSLContext | None, unix: str | None, other_ports: set[int | None]
) -> None:
    if tls is not None and unix is not None and other_ports == {None}:
        raise ValueError("tls does not apply to a Unix socket; remove it, or listen on a TCP port")


def _check_number(name: str, value: object, unit: str) -> None:
    """Reject a non-numeric setting now, instead of failing later when memory or disk is full."""
    if not isinstance(value, Number | None):
        raise TypeError(f"{name} must be a number of {unit}, not {value!r}")


def _check_history(count: object) -> None:
    if type(count) is not int:
        raise TypeError(f"history must be a number of messages, such as 10_000, not {count!r}")
    if count < 0:
        raise ValueError(f"history must be 0 or more messages, not {count}")
