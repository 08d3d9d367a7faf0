"""Acks that the kernel has when `write` returns, and whose answers are read with the next one.

Waiting for an answer takes longer than all the rest of an ack, and it says only whether the lease
was lost. A connection that was lost is noticed before anything is written to it. No more than one
is without an answer: Redis forgets a client that it cannot answer, with what it has not read yet.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from ..driver import Leased


class PendingAck(NamedTuple):
    """An ack without an answer."""

    script: Any
    keys: Sequence[str]
    lease: Leased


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
        self.sent: deque[PendingAck] = deque()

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

    def write(self, script: Any, keys: Sequence[str], lease: Leased) -> bool:
        """Ack a lease by a script that answers with 0 where it was lost; False if it cannot."""
        with self._alone() as alone:
            if not alone:
                return False
            if self._connection is None:
                self._connection = self._client.connection_pool.get_connection()
            if script.sha not in self._known:
                self._client.script_load(script.script)
                self._known.add(script.sha)
            while self.sent or self._connection.can_read(0):
                self._read()
            self._connection.send_command("EVALSHA", script.sha, len(keys), *keys, *lease.token)
            self.sent.append(PendingAck(script, keys, lease))
            return True

    def finish(self) -> None:
        """Read all answers."""
        with self._alone() as alone:
            while alone and self.sent:
                self._read()

    def _read(self) -> None:
        try:
            lost = self._connection.read_response()  # raises where the server has gone
        except self._unknown:  # somebody emptied it
            self._known.clear()
            script, keys, lease = self.sent[0]
            lost = script(keys=keys, args=lease.token)
        except BaseException:
            self.sent.clear()  # they get no answer any more, and come again if they did not arrive
            raise
        lease = self.sent.popleft().lease
        if lost:
            self._lost.append(lease)

    def take_lost(self) -> list[Leased]:
        """What was acked after its lease had ended, once."""
        lost, self._lost = self._lost, []
        return lost
