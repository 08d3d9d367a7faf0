"""The features that a real broker does not support. A test that uses one is skipped."""

from __future__ import annotations

from typing import Any, NoReturn

import pytest

from ...clock import ManualClock, SystemClock
from ...model.message import Message
from ...wire.properties import STREAM_OFFSET
from ..watching.messages import QueuedMessage

OPTION = "--minibroker-real"
ELSEWHERE = "a real broker runs in another process, where this is out of reach"
TOPOLOGY = "a real broker does not tell its exchanges and bindings"
STATE = "the state of a real broker cannot be taken out of it, nor put into it"
REASONS = {
    "broker_clock.advance": "the clock of a real broker cannot be moved",
    "broker.at": "another virtual host is another URL for the option",
    "broker.connect": "a real broker is reached by its URL only: take broker_url",
    "broker.explain": TOPOLOGY,
    "broker.faults": "a real broker does not go wrong on purpose",
    "broker.fork": STATE,
    "broker.fresh_vhost": "another virtual host is another URL for the option",
    "broker.instead_of": "a real broker is where it is: take broker_url",
    "broker.journey": "nobody sees what becomes of a message within a real broker",
    "broker.kill": "a real broker is not the test's to end",
    "broker.lint": TOPOLOGY,
    "broker.native_url": "a real broker speaks AMQP only",
    "broker.reset": "a real broker is put in order behind each test, not during one",
    "broker.restart": "a real broker is not the test's to end",
    "broker.restore": STATE,
    "broker.save": STATE,
    "broker_lint": TOPOLOGY,
    "QueuedMessage.expires": "a real broker does not tell when a message expires",
    "PublishedMessage.queues": "a real broker does not tell where a message went",
    "PublishedMessage.refused": "a real broker does not tell where a message went",
    "PublishedMessage.unroutable": "a real broker does not tell where a message went",
}
"""Skip reasons by feature. Any other feature gets `DEFAULT_REASON`."""


def skip(what: str, why: str = "") -> NoReturn:
    """Skip the running test with a reason that names the unsupported feature."""
    __tracebackhide__ = True
    pytest.skip(f"{what}: {why or REASONS.get(what, ELSEWHERE)} ({OPTION})")


class RealClock(SystemClock):
    """The system clock. Using a feature that only `ManualClock` has skips the test."""

    __slots__ = ()

    def __getattr__(self, name: str) -> NoReturn:
        __tracebackhide__ = True
        if name.startswith("_") or not hasattr(ManualClock, name):
            raise AttributeError(f"a clock has no attribute {name!r}")
        skip(f"broker_clock.{name}")


class FetchedMessage(QueuedMessage):
    """A queued message as seen by a client that fetched it. Reading `expires` skips the test."""

    __slots__ = ()

    def __init__(self, message: Message, redelivered: bool) -> None:
        """Wrap a message, removing the headers that its queue adds on delivery."""
        headers = dict(message.headers)
        count = headers.pop("x-delivery-count", None)
        headers.pop(STREAM_OFFSET, None)
        if len(headers) != len(message.headers):
            properties = message.properties.replace(headers=headers or None)
            message = Message(message.exchange, message.routing_key, properties, message.body)
        super().__init__(message, redelivered, None, count if isinstance(count, int) else None)

    def __getattribute__(self, name: str) -> Any:
        __tracebackhide__ = True
        if name == "expires":
            skip("QueuedMessage.expires")
        return super().__getattribute__(name)
