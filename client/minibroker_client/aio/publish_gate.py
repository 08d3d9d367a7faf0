"""Keeps a message that the broker may reject from overlapping with other tasks' earlier publishes.

A rejection closes the channel. The broker discards the later messages, which can safely be sent
again. It has accepted the earlier ones, but their confirms are lost, so sending those again would
duplicate them. The first message of each kind therefore waits until the earlier ones are confirmed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any

from ..lifecycle.message_kinds import MAX_KINDS, Kind, kind_of

type Content = tuple[str, str, bytes, dict[str, Any]]
"""A message's exchange, routing key, body and properties."""


class PublishGate:
    """Admits the concurrent publishes of one channel, in order."""

    def __init__(self) -> None:
        self.active = 0
        """The number of publishes that were admitted and have not ended."""
        self.kinds: set[Kind] = set()
        """The kinds of message that were admitted. Clear it when the channel is reopened."""
        self._waiting: deque[tuple[Kind, asyncio.Future[None]]] = deque()
        self._suspended = 0
        """The number of tasks in `enter`, including admitted ones that have not resumed yet."""

    async def enter(self, message: Content) -> None:
        """Wait until a message may be sent, and count it in `active` until `leave` is called."""
        exchange, _, body, properties = message
        kind = kind_of(exchange, body, properties.get)
        if not self._suspended and self._try_to_admit(kind):
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append((kind, turn))
        self._suspended += 1
        try:
            await turn
        except asyncio.CancelledError:
            self.active -= not turn.cancelled()
            raise
        finally:
            self._suspended -= 1
            self._admit()

    def leave(self) -> None:
        """Record the end of a publish."""
        self.active -= 1
        if self._waiting:
            self._admit()

    def _admit(self) -> None:
        while self._waiting:
            kind, turn = self._waiting[0]
            if not turn.cancelled():
                if not self._try_to_admit(kind):
                    return
                turn.set_result(None)
            self._waiting.popleft()

    def _try_to_admit(self, kind: Kind) -> bool:
        if kind not in self.kinds:
            if self.active:
                return False
            if len(self.kinds) >= MAX_KINDS:
                self.kinds.clear()
            self.kinds.add(kind)
        self.active += 1
        return True
