"""Remote procedure calls (RPC) over a queue.

    python examples/rpc.py amqp://guest:guest@localhost/             # the server
    python examples/rpc.py amqp://guest:guest@localhost/ 10 20 30    # the client

The server, the client and the broker may each be restarted. A request stays in its queue until it
is answered, and replies are kept for one minute while their caller is disconnected.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any
from uuid import uuid4

from minibroker_client import aio

URL = sys.argv[1] if len(sys.argv) > 1 else "amqp://localhost/"
FUNCTION = "fibonacci"
"""The name of the request queue."""
PREFETCH = 2
REPLY_QUEUE_EXPIRY = 60_000
"""How long the reply queue of a disconnected caller is kept, in milliseconds."""


def fibonacci(number: int) -> int:
    """Return the Fibonacci number at the given index."""
    if number < 0:
        raise ValueError(f"{number} is less than 0")
    before, last = 0, 1
    for _ in range(number):
        before, last = last, before + last
    return before


async def serve(channel: aio.Channel) -> None:
    """Answer requests until the request queue is deleted."""
    ended = asyncio.Event()
    await channel.qos(PREFETCH)
    calls = await channel.declare_queue(FUNCTION, durable=True)

    async def answer(message: aio.IncomingMessage) -> None:
        async with message.process():
            try:
                reply: dict[str, Any] = {"result": fibonacci(message.payload)}
            except (TypeError, ValueError) as error:
                reply = {"error": str(error)}
            await channel.default_exchange.publish(
                reply, message.reply_to, correlation_id=message.correlation_id
            )

    await calls.consume(answer, on_cancel=lambda _: ended.set())
    print("ready", flush=True)
    await ended.wait()


class Caller:
    """An RPC client: `await caller("fibonacci", 10)`."""

    def __init__(self, channel: aio.Channel) -> None:
        self.channel = channel
        self._reply_queue = f"answers-{uuid4()}"
        self._pending: dict[str | None, asyncio.Future[Any]] = {}

    async def start(self) -> None:
        """Declare the reply queue and start consuming from it."""
        queue = await self.channel.declare_queue(
            self._reply_queue, durable=True, arguments={"x-expires": REPLY_QUEUE_EXPIRY}
        )
        await queue.consume(self._on_reply)

    def _on_reply(self, message: aio.IncomingMessage) -> None:
        pending = self._pending.get(message.correlation_id)
        if pending is not None and not pending.done():  # a reply may be delivered twice
            pending.set_result(message.payload)
        message.ack()

    async def __call__(self, function: str, argument: Any) -> Any:
        """Call a remote function and return its result. Raise `ValueError` if it failed."""
        call = str(uuid4())
        self._pending[call] = asyncio.get_running_loop().create_future()
        try:
            await self.channel.default_exchange.publish(
                argument, function, correlation_id=call, reply_to=self._reply_queue
            )
            answer = await self._pending[call]
        finally:
            del self._pending[call]
        if "error" in answer:
            raise ValueError(answer["error"])
        return answer["result"]


async def ask(channel: aio.Channel, numbers: list[int]) -> None:
    """Call the function for all numbers at once, and print the results."""
    await channel.declare_queue(FUNCTION, durable=True)
    caller = Caller(channel)
    await caller.start()
    results = await asyncio.gather(*(caller(FUNCTION, number) for number in numbers))
    for number, result in zip(numbers, results, strict=True):
        print(f"{FUNCTION}({number}) = {result}")


async def main() -> None:
    """Run the client if numbers were given on the command line, otherwise the server."""
    async with aio.connect(URL, recover=True) as connection:
        channel = await connection.channel()
        numbers = [int(each) for each in sys.argv[2:]]
        await (ask(channel, numbers) if numbers else serve(channel))


if __name__ == "__main__":
    asyncio.run(main())
