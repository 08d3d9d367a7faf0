"""Matching of returned messages to publishes by content, as a return has no sequence number."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from ..exceptions import MessageReturned
from ..transport.base import PublishedMessage

Content: TypeAlias = tuple[str, str, bytes]
"""Exchange, routing key and body."""


@dataclass(slots=True, eq=False)
class Mandatory:
    """A mandatory message whose publisher waits for the confirm."""

    content: Content
    headers: Mapping[str, Any]
    returned: MessageReturned | None = None


class Returns:
    """The mandatory messages of one channel that may still come back."""

    def __init__(self) -> None:
        self._awaited: dict[Content, deque[Mandatory]] = {}

    def expect(self, content: Content, headers: Mapping[str, Any] | None) -> Mandatory:
        """Note a message before it is published: it may be back before that call returns."""
        message = Mandatory(content, headers or {})
        self._awaited.setdefault(content, deque()).append(message)
        return message

    def came(self, carried: PublishedMessage, error: MessageReturned) -> None:
        """Give the error to the oldest message like this one, if any is awaited."""
        alike = self._awaited.get((carried.exchange, carried.routing_key, bytes(carried.body)))
        if alike:
            # Headers may decide the route, but need not come back just as they were sent.
            headers = carried.properties.headers or {}
            message = next((each for each in alike if each.headers == headers), alike[0])
            self.forget(message)
            message.returned = error

    def forget(self, message: Mandatory) -> None:
        """Await it no longer."""
        if message.returned is None:
            alike = self._awaited[message.content]
            alike.remove(message)
            if not alike:
                del self._awaited[message.content]
