"""What a test cannot ask of a real broker, and why. A test that asks for it is skipped."""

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
"""By what is asked for; all else is out of reach."""


def skip(what: str, why: str = "") -> NoReturn:
    """Skip the test that is running, wherever it is, with a reason that names what it asked for."""
    __tracebackhide__ = True
    pytest.skip(f"{what}: {why or REASONS.get(what, ELSEWHERE)} ({OPTION})")


class RealClock(SystemClock):
    """Tells the time of the system. What only a `ManualClock` can do skips the test."""

    __slots__ = ()

    def __getattr__(self, name: str) -> NoReturn:
        __tracebackhide__ = True
        if name.startswith("_") or not hasattr(ManualClock, name):
            raise AttributeError(f"a clock has no attribute {name!r}")
        skip(f"broker_clock.{name}")


class FetchedMessage(QueuedMessage):
    """A message in a queue, as somebody sees it who fetches it."""

    __slots__ = ()

    def __init__(self, message: Message, redelivered: bool) -> None:
        """It is without the headers that its queue adds on the way out."""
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
