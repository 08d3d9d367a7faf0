"""Measures the HTTP API: the time to list a page of many queues, and its overhead per message.

Times are CPU times: of the whole process for a page (client and server), and of one thread for
messages.
"""

from __future__ import annotations

import base64
import http.client
import time
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.management import serve

from ...conftest import repeat
from ...harness.race import Contender, Race, Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

QUEUES = 10_000
MESSAGES = 20_000
LOGIN = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
PAGES = {
    "by name": "/queues?page=50&page_size=100",
    "by messages": "/queues?page=1&page_size=100&sort=messages&sort_reverse=true",
}


class ApiClient:
    """An HTTP API client that keeps its connection open, as monitoring tools do."""

    def __init__(self, broker: Broker) -> None:
        address = serve(broker, "127.0.0.1", 0).url.removeprefix("http://")
        self._connection = http.client.HTTPConnection(address)
        broker.on_close(self._connection.close)

    def __call__(self, path: str) -> bytes:
        self._connection.request("GET", f"/api{path}", headers=LOGIN)
        answer = self._connection.getresponse()
        content = answer.read()
        assert answer.status == 200, content
        return content


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.mark.parametrize("order", PAGES)
def bench_page(
    order: str,
    broker: Broker,
    benchmark: BenchmarkFixture,
    sized: Sized,
    report: Callable[[list[Result]], None],
) -> None:
    """Measure fetching one page of 100 queues."""
    number = max(sized(QUEUES), 5_000)
    channel = broker.connect().channel()
    for each in range(number):
        channel.declare_queue(f"queue {each}", durable=True)
        if not each % 7:
            channel.publish("", f"queue {each}", b"x")
    ask, milliseconds = ApiClient(broker), []

    def work() -> None:
        start = time.process_time()
        ask(PAGES[order])
        milliseconds.append((time.process_time() - start) * 1000)

    ask(PAGES[order])
    repeat(benchmark, work, lambda: None, 31)
    case = f"ms per page of 100 out of {number:,} queues, {order}"
    report([Result(case, Spread.of(milliseconds))])


def flow(broker: Broker, number: int) -> Callable[[], None]:
    """Return a function that publishes, receives and acks `number` messages."""
    channel = broker.connect().channel()
    channel.declare_queue("q")
    consumer = broker.connect()
    taking = consumer.channel()
    taking.consume("q")

    def run() -> None:
        for _ in range(number):
            channel.publish("", "q", b"x")
            taking.ack(consumer.delivery_queue.popleft().tag)  # type: ignore[union-attr]  # a delivery

    return run


def bench_flow_with_the_api(
    broker: Broker,
    benchmark: BenchmarkFixture,
    sized: Sized,
    report: Callable[[list[Result]], None],
) -> None:
    """Compare message throughput with and without an HTTP API that has served a request."""
    number = sized(MESSAGES)
    ask = ApiClient(broker)
    ask("/overview")
    with Broker() as without:
        ours = Contender("API", flow(broker, number), number)
        peer = Contender("no API", flow(without, number), number)

        def turns() -> None:
            for each in (ours, peer) if len(ours.seconds) % 2 else (peer, ours):
                each.get_ready()
                each.turn(time.thread_time)

        repeat(benchmark, turns, lambda: None, 41)
        race = Race("message throughput with the HTTP API enabled", ours, peer)
        report(race.finish())
