"""Matching the broker's replies to requests, and converting its close methods to exceptions."""

from __future__ import annotations

from collections import deque
from functools import cache

from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import MethodRecord

from ... import exceptions
from ...transport.base import (
    name_of,
)
from .shell import PendingAnswer

_CONSUMER_METHODS = spec.BasicConsume, spec.BasicConsumeOk, spec.BasicCancel, spec.BasicCancelOk


@cache
def _request_name(reply: type) -> str:
    return spec.method_name(*spec.LAYOUTS[reply][:2]).rpartition("-")[0]


def consumer_tag_of(method: MethodRecord) -> str:
    """Return the consumer tag of a request or reply, or an empty string if it has none."""
    return method.consumer_tag if isinstance(method, _CONSUMER_METHODS) else ""


def pop_pending(waiting: deque[PendingAnswer], answer: MethodRecord) -> PendingAnswer:
    """Remove and return the pending request that a reply belongs to. Raises `UnexpectedFrame`.

    RabbitMQ may answer consume, cancel and commit after methods that were sent later.
    """
    asked = _request_name(type(answer))
    if len(waiting) == 1 and waiting[0].method == asked:
        return waiting.popleft()
    tag = consumer_tag_of(answer)
    for place in range(len(waiting)):  # a signal handler may append during the loop
        pending = waiting[place]
        if pending.method == asked and pending.tag in {tag, ""}:
            del waiting[place]
            return pending
    raise exceptions.UnexpectedFrame(f"received {name_of(answer)} without a matching request")


def close_error(
    close: spec.ChannelClose | spec.ConnectionClose, other: type[exceptions.AMQPError]
) -> Exception:
    """Convert a close method to an exception. `other` is the class for unknown reply codes."""
    name = spec.method_name(close.class_id, close.method_id) if close.class_id else ""
    return exceptions.error_for_code(close.reply_code, close.reply_text, name, other)
