"""An RPC client leaves a silent server for the next URL, but not a slow one."""

import asyncio
from contextlib import suppress

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import aio
from minibroker_client.aio.async_connection import Connection
from minibroker_client.workers.sessions import session

from ...support.proxy import Proxy
from ...support.waiting import TIMEOUT
from .flavours import take_all
from .simulation import SimulatedLoop


@pytest.mark.parametrize("method", ["send", "call"])
@pytest.mark.parametrize(
    ("delays", "chosen"),
    [([0.1, 0], 0), ([99, 0], 1), ([99, 99, 0], 2), ([2.5, 2.5], 0), ([2.5, 99], 0)],
)
def test_all_urls_are_tried_within_the_timeout(monkeypatch, method, delays, chosen):
    urls = [f"memory://failover-{number}" for number in range(len(delays))]
    attempt, received = Connection._attempt, asyncio.Event()

    async def slow_attempt(connection, limit):
        await asyncio.sleep(delays[int(connection._urls[0].hostname[-1])])
        await attempt(connection, limit)

    async def handle(_):
        received.set()

    async def main():
        worker = aio.Worker(urls[chosen])
        worker.handler("jobs")(handle)
        async with worker, aio.JobClient(urls) as client, asyncio.timeout(4):
            monkeypatch.setattr(Connection, "_attempt", slow_attempt)
            await getattr(client, method)("jobs", 7, timeout=3)
            return await received.wait()

    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(ManualClock())) as runner:
        assert runner.run(main())


@pytest.mark.integration
@pytest.mark.sample(1)
def test_client_leaves_a_connected_server_that_goes_silent(broker, flavour, monkeypatch):
    monkeypatch.setattr(session, "MIN_PROBE_TIMEOUT", 0.01)
    with Broker() as first, Proxy(first.listen(port=0).port) as proxy:
        client = flavour.rpc([proxy.url(), broker.url], heartbeat=0)
        client.send("jobs", 1)
        proxy.discarding = proxy.refusing = True
        with pytest.raises(TimeoutError):
            client.send("jobs", 2, timeout=0.01)
        client.send("jobs", 3, timeout=TIMEOUT)
    broker.assert_queue("jobs", bodies=[b"3"])


def test_client_keeps_a_server_that_answers_after_a_timeout(broker, monkeypatch):
    monkeypatch.setattr(session, "MIN_PROBE_TIMEOUT", TIMEOUT)

    async def main():
        async with aio.JobClient([broker.url, broker.url]) as client:
            await client.send("jobs", 1)
            current = client._connections().sender().requests._sessions
            current.on_timeout(3)
            await current._probe
            return current._current.connection.connected

    assert asyncio.run(main())


@pytest.mark.parametrize("connect_timeout", [5, None])
def test_cancelled_sends_get_past_a_server_that_never_answers(monkeypatch, connect_timeout):
    urls, attempt = ["memory://frozen", "memory://healthy"], Connection._attempt

    async def attempt_or_time_out(connection, limit):
        if connection._urls[0].hostname == "frozen":
            await asyncio.wait_for(asyncio.Event().wait(), connect_timeout)
        await attempt(connection, limit)

    async def main():
        async with aio.JobClient(urls, connect_timeout=connect_timeout) as client:
            for number in range(10):
                with suppress(TimeoutError):
                    await asyncio.wait_for(client.send("jobs", number), 2)
                    return number
        return None

    monkeypatch.setattr(Connection, "_attempt", attempt_or_time_out)
    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(ManualClock())) as runner:
        number = runner.run(main())
    assert number == (2 if connect_timeout else 7)  # after 5 seconds, or half of `timeout`
    assert [each.payload for each in take_all(urls[1], "jobs")] == [number]
