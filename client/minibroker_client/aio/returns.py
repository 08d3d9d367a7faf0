"""Matches returned messages to their publishes by content: AMQP gives a return no number."""

from __future__ import annotations

from collections import deque
from typing import TypeAlias

from ..exceptions import MessageReturned

Content: TypeAlias = tuple[str, str, bytes]
"""Exchange, routing key and body."""


class Returns:
    """The mandatory messages of one channel."""

    def __init__(self) -> None:
        self._awaited: dict[int, Content] = {}
        """What was published as mandatory and is not confirmed, by sequence number."""
        self._returned: dict[int, MessageReturned] = {}
        self._unclaimed: deque[tuple[Content, MessageReturned]] = deque(maxlen=256)
        """What came back, and is not known yet to be one of these."""

    def expect(self, number: int, content: Content) -> None:
        """A mandatory message was published: on a thread it may have come back before that."""
        self._awaited[number] = content
        self._claim(number)

    def came(self, content: Content, error: MessageReturned) -> None:
        """A message came back."""
        self._unclaimed.append((content, error))
        for number in self._awaited:
            if self._claim(number):
                return

    def take(self, number: int) -> MessageReturned | None:
        """The error for a message that is confirmed, if it came back. It is forgotten."""
        self._awaited.pop(number, None)
        return self._returned.pop(number, None)

    def _claim(self, number: int) -> bool:
        if number in self._returned:
            return False
        for each in self._unclaimed:
            if each[0] == self._awaited[number]:
                self._unclaimed.remove(each)
                self._returned[number] = each[1]
                return True
        return False
