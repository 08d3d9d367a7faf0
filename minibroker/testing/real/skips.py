"""The features that a real broker does not support. A test that uses one is skipped."""

from __future__ import annotations

from typing import Any, NoReturn

import pytest

from ...clock import ManualClock, SystemClock
from ...model.message import Message
from ...wire.properties import STREAM_OFFSET
from ..watching.messages import QueuedMessage

OPTION = "--minibroker-real"
DEFAULT_REASON = "not available on a real broker, which runs in another process"
TOPOLOGY_REASON = "a real broker does not expose its exchanges and bindings over AMQP"
STATE_REASON = "the state of a real broker cannot be saved or restored"
REASONS = {
    "broker_clock.advance": "the clock of a real broker cannot be advanced",
    "broker.at": "only the virtual host in the option's URL is available",
    "broker.connect": "a real broker can only be reached by URL; use broker_url",
    "broker.explain": TOPOLOGY_REASON,
    "broker.faults": "faults cannot be injected into a real broker",
    "broker.fork": STATE_REASON,
    "broker.fresh_vhost": "only the virtual host in the option's URL is available",
    "broker.instead_of": "connections cannot be redirected to a real broker; use broker_url",
    "broker.journey": "messages cannot be traced inside a real broker",
    "broker.kill": "a test cannot kill a real broker",
    "broker.lint": TOPOLOGY_REASON,
    "broker.native_url": "a real broker does not accept minibroker:// URLs",
    "broker.reset": "a real broker is cleaned up after each test, not during one",
    "broker.restart": "a test cannot restart a real broker",
    "broker.restore": STATE_REASON,
    "broker.save": STATE_REASON,
    "broker_lint": TOPOLOGY_REASON,
    "QueuedMessage.expires": "a real broker does not report when a message expires",
    "PublishedMessage.queues": "a real broker does not report how a message was routed",
    "PublishedMessage.refused": "a real broker does not report how a message was routed",
    "PublishedMessage.unroutable": "a real broker does not report how a message was routed",
}
"""Skip reasons by feature. Any other feature gets `DEFAULT_REASON`."""


def skip(feature: str, reason: str = "") -> NoReturn:
    """Skip the running test with a reason that names the unsupported feature."""
    __tracebackhide__ = True
    pytest.skip(f"{feature}: {reason or REASONS.get(feature, DEFAULT_REASON)} ({OPTION})")


class RealClock(SystemClock):
    """The system clock. Using a feature that only `ManualClock` has skips the test."""

    __slots__ = ()

    def __getattr__(self, name: str) -> NoReturn:
        __tracebackhide__ = True
        if name.startswith("_") or not hasattr(ManualClock, name):
            raise AttributeError(f"the clock has no attribute {name!r}")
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
