"""Helpers for queues with a dead-letter exchange."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from ..helpers import taken

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.message import Message
    from minibroker.wire.fields import FieldValue


KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])


def letters(channel: Channel, queue: str = "dead") -> list[Message]:
    """Remove a queue's ready messages and return them in order."""
    return taken(channel, queue)


def declare(channel: Channel, name: str = "q", kind: str = "classic", **given: FieldValue) -> None:
    arguments = {f"x-{key.replace('_', '-')}": value for key, value in given.items()}
    channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind, **arguments})
