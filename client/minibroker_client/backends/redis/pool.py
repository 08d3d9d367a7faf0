"""The sockets of one driver. They are reopened after Redis's idle `timeout`, or a failover."""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from .commands import Command, pack, parse_plain_replies

MIN_IDLE_TIMEOUT = 1.0
"""The lowest value of Redis's `timeout` setting, in seconds."""


class SocketPool:
    """Takes the place of a redis-py client's connection pool, and can move to another server.

    Thread-safe. All methods raise redis-py's exceptions.
    """

    def __init__(self, redis: Any, client: Any) -> None:
        self._redis = redis
        self._source = _detach_pool(client)
        """redis-py's pool for the current server, which only creates the connections."""
        self._sources: dict[Any, Any] = {}
        """The pool that created each connection."""
        self._idle: list[tuple[Any, float, bool]] = []
        """The arguments of `checked` for each available connection."""
        client.connection_pool = self

    def __getattr__(self, name: str) -> Any:
        """Give redis-py access to the settings of its own pool."""
        return getattr(self._source, name)

    def move_to(self, client: Any) -> None:
        """Send all further commands to the server of `client`. Running commands continue."""
        self._source = _detach_pool(client)

    def get_connection(self, *_: Any, **__: Any) -> Any:
        """Return an open connection to the current server."""
        try:
            idle = self._idle.pop()
        except IndexError:
            idle = None
        return self.checked(*idle) if idle else self._open()

    def is_current(self, connection: Any) -> bool:
        """Return whether a connection leads to the current server."""
        return self._sources.get(connection) is self._source

    def checked(self, connection: Any, used_at: float, is_drained: bool = False) -> Any:
        """Return a connection that has no reply due, or a replacement if it is no longer usable.

        `used_at` is the monotonic time of its last command. `is_drained` states that redis-py's
        buffer is empty, which allows a cheaper check.
        """
        is_usable = False
        try:
            may_have_data = not is_drained or readability_check(connection)()
            if self.is_current(connection) and not (may_have_data and connection.can_read(0)):
                if time.monotonic() - used_at >= MIN_IDLE_TIMEOUT:
                    self._reset_idle_time(connection)
                is_usable = True
        except self._redis.ConnectionError:
            pass
        finally:
            if not is_usable:
                self.discard(connection)
        return connection if is_usable else self._open()

    def _reset_idle_time(self, connection: Any) -> None:
        # Redis may be closing the socket right now, and a publish could not be repeated safely.
        with suppress(self._redis.ResponseError):
            connection.send_command("HELLO")  # unlike PING, no ACL forbids it
            connection.read_response()

    def _open(self) -> Any:
        source = self._source
        try:
            connection = source.get_connection()
        except TypeError:  # redis-py requires a command name before 5.3, and warns since
            connection = source.get_connection("EVALSHA")
        self._sources[connection] = source
        return connection

    def release(self, connection: Any, is_drained: bool = False) -> None:
        """Make a connection available for other commands."""
        # Recent versions of redis-py set this flag when a managed service announces maintenance.
        if getattr(connection, "should_reconnect", bool)():
            self.discard(connection)
        else:
            self._idle.append((connection, time.monotonic(), is_drained))

    def discard(self, connection: Any) -> None:
        """Close a connection instead of releasing it."""
        connection.disconnect()
        if (source := self._sources.pop(connection, None)) is not None:
            source.release(connection)

    def execute(self, commands: Sequence[Command]) -> list[Any]:
        """Run commands on one socket in one round trip, and return their raw replies or errors."""
        if not commands:
            return []
        chunks = pack(commands)
        connection = self.get_connection()
        try:
            connection.send_packed_command(chunks, False)
            replies = self._read_plain(connection, len(commands)) or [
                self._read_reply(connection) for _ in commands
            ]
        except BaseException:
            self.discard(connection)
            raise
        self.release(connection, is_drained=True)
        return replies

    def _read_plain(self, connection: Any, count: int) -> list[Any] | None:
        """Read short, plain replies. Leave any others in the socket for redis-py."""
        sock = getattr(connection, "_sock", None)
        if type(sock) is not socket.socket:  # a TLS socket cannot peek
            return None
        try:
            data = sock.recv(16384, socket.MSG_PEEK)
        except TimeoutError:
            raise self._redis.TimeoutError("Timeout reading from the server") from None
        replies = parse_plain_replies(data, count)
        unread = len(data) if replies else 0
        while unread and (received := sock.recv(unread)):
            unread -= len(received)
        return replies

    def _read_reply(self, connection: Any) -> Any:
        try:
            return connection.read_response()
        except self._redis.ResponseError as error:
            return error

    def run_script(self, script: Any, keys: Sequence[Any], arguments: Sequence[Any]) -> Any:
        """Run a redis-py script and return its reply, with less overhead than calling it."""
        (reply,) = self.execute([("EVALSHA", script.sha, len(keys), *keys, *arguments)])
        if not isinstance(reply, Exception):
            return reply
        if isinstance(reply, self._redis.exceptions.NoScriptError):
            return script(keys, arguments)
        raise reply

    def close(self) -> None:
        """Close all sockets, including those in use."""
        for connection in list(self._sources):
            connection.disconnect()


def readability_check(connection: Any) -> Callable[[], object]:
    """Return a cheap check that is false only if a connection is open and has nothing to read."""
    sock = getattr(connection, "_sock", None)
    if sock is None or not hasattr(select, "poll"):
        return partial(bool, True)
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    return partial(poller.poll, 0)


def _detach_pool(client: Any) -> Any:
    client.auto_close_connection_pool = False
    return client.connection_pool
