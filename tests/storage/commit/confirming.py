"""Helpers for commit tests: a publisher in confirm mode, its confirms, and a failing disk."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

from ...broker.restarts import PERSISTENT, RestartableBroker

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

__all__ = ["confirming", "events", "fail", "publish"]


def confirming(world: RestartableBroker) -> Channel:
    """Return a channel in confirm mode, with a synced durable queue `q`.

    Blocked publishers fail immediately instead of waiting.
    """
    world.options["blocked_timeout"] = 0
    channel = world.channel()
    channel.declare_queue("q", durable=True)
    channel.confirm_select()
    world.broker.sync()
    return channel


def publish(channel: Channel, *bodies: str, timeout: float | None = None) -> None:
    """Publish persistent messages into `q`."""
    for body in bodies:
        channel.publish("", "q", body.encode(), PERSISTENT, timeout=timeout)


def events(channel: Channel) -> list[Any]:
    """Clear the connection's delivery queue and return its deliveries and events."""
    outbox = channel.connection.delivery_queue
    found = list(outbox)
    outbox.clear()
    return found


def fail(world: RestartableBroker, *kinds: str, times: int | None = 1) -> None:
    """Make the given kinds of disk operation fail. The default is `sync`."""
    world.files.fail(kinds=kinds or ("sync",), code=errno.EIO, times=times)
