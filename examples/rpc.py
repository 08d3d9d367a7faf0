"""Remote procedure calls (RPC) with asyncio, on any broker or backend.

    python examples/rpc.py amqp://guest:guest@localhost/             # the server
    python examples/rpc.py amqp://guest:guest@localhost/ 10 20 30    # the client

The server and the broker may be restarted while calls are waiting.
"""

from __future__ import annotations

import asyncio
import logging
import sys

from minibroker_client import aio

URL = sys.argv[1] if len(sys.argv) > 1 else "amqp://localhost/"
worker = aio.Worker(URL, concurrency=2)


@worker.handler("fibonacci")
def fibonacci(number: int) -> int:
    """Return the Fibonacci number at the given index."""
    if number < 0:
        raise ValueError(f"{number} is less than 0")
    before, last = 0, 1
    for _ in range(number):
        before, last = last, before + last
    return before


async def ask(numbers: list[int]) -> None:
    """Call the function for all numbers at once, and print the results."""
    async with aio.JobClient(URL, raises=[ValueError]) as client:
        calls = [client.call("fibonacci", number, timeout=60) for number in numbers]
        for number, result in zip(numbers, await asyncio.gather(*calls), strict=True):
            print(f"fibonacci({number}) = {result}")


if __name__ == "__main__":
    logging.basicConfig(stream=sys.stdout)
    logging.getLogger("minibroker_client").setLevel(logging.INFO)
    numbers = [int(each) for each in sys.argv[2:]]
    asyncio.run(ask(numbers) if numbers else worker.run())
