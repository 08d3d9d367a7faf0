"""Pipelined acks: the reply to an ack is read only before the next ack is sent.

Waiting for the reply takes longer than the rest of an ack, and the reply only lists the lost
leases. A lost connection is detected before the next ack is written. At most one ack is
outstanding, because Redis drops a client that it cannot reply to, along with that client's unread
commands.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from ..driver import Leased
from .scripts import pack_tokens


class PendingAck(NamedTuple):
    """An ack whose reply has not been read yet."""

    script: Any
    keys: Sequence[str]
    leases: Sequence[Leased]


class AckConnection:
    """A dedicated connection for one client's pipelined acks. Thread-safe.

    All methods raise redis-py's exceptions.
    """

    def __init__(self, client: Any, no_script_error: type[Exception]) -> None:
        """Store the client. `no_script_error` is redis-py's exception for an unknown script."""
        self._client = client
        self._no_script_error = no_script_error
        self._connection: Any = None
        self._lock = threading.RLock()
        self._busy = False
        self._loaded_scripts: set[str] = set()
        """The SHAs of the scripts that were loaded into the server."""
        self._lost: list[Leased] = []
        self.pending: PendingAck | None = None

    @contextmanager
    def _exclusive(self) -> Iterator[bool]:
        """Lock the connection. Yields `False` in a signal handler that has interrupted its use."""
        with self._lock:
            if self._busy:
                yield False
                return
            self._busy = True
            try:
                yield True
            finally:
                self._busy = False

    def write(self, script: Any, keys: Sequence[str], leases: Sequence[Leased]) -> bool:
        """Send one queue's acks without waiting. Returns `False` if the connection is busy."""
        with self._exclusive() as acquired:
            if not acquired:
                return False
            if self._connection is None:
                self._connection = _get_connection(self._client.connection_pool)
            if script.sha not in self._loaded_scripts:
                self._client.script_load(script.script)
                self._loaded_scripts.add(script.sha)
            while self.pending or self._connection.can_read(0):
                self._read()
            self._connection.send_command(
                "EVALSHA", script.sha, len(keys), *keys, pack_tokens(leases)
            )
            self.pending = PendingAck(script, keys, leases)
            return True

    def finish(self) -> None:
        """Read the reply to the outstanding ack, if there is one."""
        with self._exclusive() as acquired:
            if acquired and self.pending:
                self._read()

    def _read(self) -> None:
        pending = self.pending
        try:
            lost_indexes = self._connection.read_response()  # raises if the server has disconnected
        except self._no_script_error:  # the server's script cache was flushed
            assert pending is not None
            self._loaded_scripts.clear()
            lost_indexes = pending.script(keys=pending.keys, args=[pack_tokens(pending.leases)])
        finally:
            # after an error there is no reply, and the message may be redelivered
            self.pending = None
        if pending is not None:
            self._lost += [pending.leases[index] for index in lost_indexes]

    def take_lost(self) -> list[Leased]:
        """Return and clear the leases that were acked after they had expired."""
        lost, self._lost = self._lost, []
        return lost


def _get_connection(pool: Any) -> Any:
    """Get a pooled connection. redis-py requires a command name before 5.3, and warns since."""
    try:
        return pool.get_connection()
    except TypeError:
        return pool.get_connection("EVALSHA")
