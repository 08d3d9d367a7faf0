"""Acks that are written without waiting for their answer, which is read before the next one.

Waiting for an answer takes longer than all the rest of an ack, and it says only which leases were
lost. A connection that was lost is noticed before anything is written to it. At most one ack is
without an answer: Redis forgets a client that it cannot answer, with what it has not read yet.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from ..driver import Leased
from .scripts import tokens_of


class PendingAck(NamedTuple):
    """An ack without an answer."""

    script: Any
    keys: Sequence[str]
    leases: Sequence[Leased]


class AckConnection:
    """The acks of one client, on a connection of their own. Thread-safe.

    Everything raises the library's errors.
    """

    def __init__(self, client: Any, unknown: type[Exception]) -> None:
        """`unknown` is the error of a script that the server does not know."""
        self._client = client
        self._unknown = unknown
        self._connection: Any = None
        self._lock = threading.RLock()
        self._busy = False
        self._known: set[str] = set()
        """The scripts that the server has."""
        self._lost: list[Leased] = []
        self.pending: PendingAck | None = None

    @contextmanager
    def _alone(self) -> Iterator[bool]:
        """Whether it may be used: not by a signal handler that interrupts its use."""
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
        """Ack leases of one queue by its script; False if that cannot be done here and now."""
        with self._alone() as alone:
            if not alone:
                return False
            if self._connection is None:
                self._connection = _connection_of(self._client.connection_pool)
            if script.sha not in self._known:
                self._client.script_load(script.script)
                self._known.add(script.sha)
            while self.pending or self._connection.can_read(0):
                self._read()
            self._connection.send_command(
                "EVALSHA", script.sha, len(keys), *keys, tokens_of(leases)
            )
            self.pending = PendingAck(script, keys, leases)
            return True

    def finish(self) -> None:
        """Read the answer that is outstanding."""
        with self._alone() as alone:
            if alone and self.pending:
                self._read()

    def _read(self) -> None:
        pending = self.pending
        try:
            places = self._connection.read_response()  # raises where the server has gone
        except self._unknown:  # somebody emptied it
            assert pending is not None
            self._known.clear()
            places = pending.script(keys=pending.keys, args=[tokens_of(pending.leases)])
        finally:
            self.pending = None  # after an error it gets no answer, and may come again
        if pending is not None:
            self._lost += [pending.leases[place] for place in places]

    def take_lost(self) -> list[Leased]:
        """What was acked after its lease had ended, once."""
        lost, self._lost = self._lost, []
        return lost


def _connection_of(pool: Any) -> Any:
    """Before 5.3 redis-py wants the name of a command here; since then it warns of one."""
    try:
        return pool.get_connection()
    except TypeError:
        return pool.get_connection("EVALSHA")
