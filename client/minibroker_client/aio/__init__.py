"""The client for asyncio, for the same URLs as `minibroker_client`.

    async with aio.connect("amqp://localhost") as connection:
        channel = await connection.channel()
        queue = await channel.declare_queue("jobs")
        producer = await connection.producer()
        await producer.publish({"hello": "world"}, routing_key="jobs")
        async for message in queue:
            print(message.payload)
            message.ack()
            break

Objects belong to the event loop in which they were made.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from ..settings.options import checked_options
from ..settings.parameters import Parameters, Password, destinations
from ..transport import get_transport
from ..transport.base import EmbeddedBroker
from .async_channel import Channel
from .async_connection import Connection, PendingConnection
from .async_message import IncomingMessage
from .async_producer import Exchange, Producer
from .async_queue import Queue, QueueIterator

__all__ = [
    "Channel", "Connection", "Exchange", "IncomingMessage", "Producer", "Queue", "QueueIterator",
    "connect",
]  # fmt: skip


def connect(  # noqa: PLR0913 -- as minibroker_client.Connection
    hostname: str | Sequence[str] | EmbeddedBroker,
    *,
    userid: str | None = None,
    password: Password = None,
    virtual_host: str | None = None,
    port: int | None = None,
    ssl: bool | Mapping[str, Any] = False,
    connect_timeout: float | None = 5,
    heartbeat: float | None = None,
    recover: bool = False,
    accept: Iterable[str] | None = None,
    transport_options: Mapping[str, Any] | None = None,
) -> PendingConnection:
    """A connection, to be awaited or entered: `async with aio.connect(url) as connection`.

    The arguments are those of `minibroker_client.Connection`; of several URLs (a list, or separated
    by `;`) the first that answers is used. With `recover` a lost connection is made again by
    itself, with its channels, consumers and what was declared, as `transport_options` say
    (`max_retries`, `interval_start`, `interval_step`, `interval_max`). `accept` is as for
    `Consumer`.

    `ValueError` for a URL that there is no transport for; awaiting it raises as connecting does.
    """
    urls, broker = destinations(hostname)
    if not urls and broker is None:
        raise ValueError(f"no URL to connect to: {hostname!r}")
    base = Parameters(
        None, userid, password, virtual_host or "/", port, ssl, "amqp" if urls else "memory",
        connect_timeout, heartbeat, broker,
    ).with_options(transport_options or {})  # fmt: skip
    places = [base.with_url(url) for url in urls] or [base]
    options = checked_options(transport_options, [each.transport for each in places])
    for each in places:
        get_transport(each.transport)  # an unknown scheme fails now
    return PendingConnection(partial(Connection, places, options, recover, accept))
