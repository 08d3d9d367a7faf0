"""Helpers that declare the queue `q` and assert on error texts."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import NotFound, PreconditionFailed

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.errors import AMQPError
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue

__all__ = ["declare", "error_text", "exists", "locked"]


def declare(channel: Channel, kind: str = "classic", /, **arguments: FieldValue) -> str:
    """Declare the queue `q`, durable, with arguments named without `x-`."""
    table = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    if kind != "classic":
        table["x-queue-type"] = kind
    return channel.declare_queue("q", durable=True, arguments=table).queue


def error_text(call: Callable[[], object], error: type[AMQPError] = PreconditionFailed) -> str:
    """Assert that `call` raises exactly the class `error`, and return the error text."""
    with pytest.raises(error) as caught:
        call()
    assert type(caught.value) is error
    return str(caught.value)


def locked(queue: str) -> str:
    return (
        f"cannot obtain exclusive access to locked queue '{queue}' in vhost '/'. It could be "
        "originally declared on another connection or the exclusive property value does not "
        "match that of the original declaration."
    )


def exists(channel: Channel, queue: str) -> bool:
    try:
        channel.declare_queue(queue, passive=True)
    except NotFound:
        return False
    return True
