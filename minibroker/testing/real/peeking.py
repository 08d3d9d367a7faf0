"""Peeks at the queues of a real broker, as rarely as possible.

A peek fetches the messages and requeues them. In a quorum queue this counts toward the delivery
limit, which defaults to 20 since RabbitMQ 4.0.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from minibroker_client.exceptions import ChannelException

from ...model.profile import get_profile
from ..watching.messages import QueuedMessage
from .control_connection import ControlConnection
from .skips import skip
from .traffic import Traffic

EVICTING_ARGUMENTS = {"x-message-ttl", "x-max-length", "x-max-length-bytes"}
"""The arguments that make a queue remove messages without any client action."""


@dataclass(slots=True)
class _Peek:
    messages: list[QueuedMessage]
    changes: int
    touched: int
    """The values of `Traffic.changes` and `Traffic.touched` before the peek."""


class Peeker:
    """The queue peeks of one test, with a cache of their results. Thread-safe."""

    def __init__(self, control: ControlConnection, traffic: Traffic) -> None:
        self._control = control
        self._traffic = traffic
        self._last: dict[str, _Peek] = {}

    def peek(self, queue: str) -> list[QueuedMessage]:
        """Return a queue's ready messages.

        Skips the test if the queue is a stream or if the peek used up a message's delivery limit.
        Raises the same errors as `ControlConnection.peek`.
        """
        __tracebackhide__ = True
        traffic, control = self._traffic, self._control
        if traffic.queue_type(queue) == "stream":
            skip(f"messages of stream {queue!r}", "a stream does not support basic.get")
        is_quorum = traffic.queue_type(queue) == "quorum"
        if is_quorum and (last := self._last.get(queue)) and self._is_current(queue, last):
            return list(last.messages)
        before = traffic.changes, traffic.touched[queue]
        messages = control.peek(queue, partial(traffic.note_peek, queue), is_quorum)
        self._last[queue] = _Peek(messages, *before)
        default_limit = get_profile().quorum_delivery_limit
        limit = traffic.arguments(queue).get("x-delivery-limit", default_limit)
        counts = (each.requeued or 0 for each in messages)
        is_used_up = is_quorum and isinstance(limit, int) and 0 <= limit <= max(counts, default=-1)
        if is_used_up and control.state(queue).message_count < len(messages):
            skip(
                f"queue {queue!r}",
                "inspecting the queue used up the delivery limit of its messages",
            )
        return list(messages)

    def _is_current(self, queue: str, last: _Peek) -> bool:
        """Return whether no message can have left or entered the queue since the last peek."""
        return (
            last.touched == self._traffic.touched[queue]
            and EVICTING_ARGUMENTS.isdisjoint(self._traffic.arguments(queue))
            and all(each.properties.expiration is None for each in last.messages)
            and len(last.messages) == self._control.state(queue).message_count
        )

    def peek_all(self) -> None:
        """Peek at every queue that may have changed since its last peek."""
        __tracebackhide__ = True
        for name, state in self._control.states(self._traffic.without_streams()).items():
            last, now = self._last.get(name), (state.message_count, self._traffic.changes)
            if state.message_count and (last is None or (len(last.messages), last.changes) != now):
                with suppress(ChannelException):  # the queue was deleted in the meantime
                    self.peek(name)

    def clear(self) -> None:
        """Clear the cache after the queues were purged."""
        self._last.clear()
