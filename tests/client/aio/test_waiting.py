from __future__ import annotations

import asyncio

import pytest

from minibroker_client.aio.shells.sockets import Answer, ReadingSwitch
from minibroker_client.protocol.shell import Pending
from minibroker_client.resilience.recovery import resolve


def answer(pending: Pending, timeout: float | None = None) -> Answer:
    return Answer(pending, timeout, ReadingSwitch(lambda: 0.0))


def test_an_answer_is_awaited_or_there_already() -> None:
    async def main() -> None:
        pending = Pending("queue.declare")
        task = asyncio.ensure_future(resolve(answer(pending)))
        await asyncio.sleep(0)
        pending.succeed(5)
        assert await task == 5
        assert await answer(pending) == 5
        assert await resolve(7) == 7

    asyncio.run(main())


def test_an_answer_that_does_not_come_in_time() -> None:
    async def main() -> None:
        with pytest.raises(TimeoutError, match=r"queue.declare: no answer within 0.01 seconds"):
            await answer(Pending("queue.declare"), 0.01)

    asyncio.run(main())


def test_who_stops_waiting_does_not_disturb_the_answer() -> None:
    async def main() -> None:
        pending = Pending("queue.declare")
        task = asyncio.ensure_future(resolve(answer(pending)))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        pending.succeed(1)
        assert pending.result() == 1

    asyncio.run(main())
