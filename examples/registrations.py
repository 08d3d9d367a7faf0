"""A service that validates the messages of one queue and publishes the results to another.

    python examples/registrations.py amqp://guest:guest@localhost/

This is FastStream's introductory example, written with `minibroker_client.aio`. The message
`{"user": "Ann", "user_id": 7}` in the queue `in` becomes "User: 7 - Ann registered" in the queue
`out`. A message is acked once its result is confirmed. An invalid message is logged and rejected.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from minibroker_client import aio

URL = sys.argv[1] if len(sys.argv) > 1 else "amqp://localhost/"
PREFETCH = 10


def registered(data: Any) -> str:
    """Return the confirmation text for a user, or raise `ValueError` if the data is invalid."""
    match data:
        case {"user": str(user), "user_id": int(number)}:
            return f"User: {number} - {user} registered"
    raise ValueError(f"{data!r} is not a valid user")


async def main() -> None:
    """Process messages until the queue is deleted, reconnecting when necessary."""
    ended = asyncio.Event()
    async with aio.connect(URL, recover=True) as connection:
        channel = await connection.channel()
        await channel.qos(PREFETCH)
        users = await channel.declare_queue("in", durable=True)
        results = await channel.declare_queue("out", durable=True)

        async def register(message: aio.IncomingMessage) -> None:
            async with message.process():
                result = registered(message.payload)
                await channel.default_exchange.publish(
                    result, results.name, correlation_id=message.correlation_id
                )

        await users.consume(register, on_cancel=lambda _: ended.set())
        print("ready", flush=True)
        await ended.wait()


if __name__ == "__main__":
    asyncio.run(main())
