"""Measures the cost of reporting failed publishes, and of reading one message at a time."""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, aio

from ...harness.race import Contender, Race, Result

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized
    from ...peers.servers.amqp_brokers import Brokers

MESSAGES = 5000
BACKLOG = 2000
ROUNDS = 9
ORDER = {"order": 48699, "customer": "c1207", "total": 85.52}
FORGET = {"confirm_publish": False}
MODES: dict[str, tuple[dict[str, Any], dict[str, Any], int]] = {
    "default": ({}, {}, 1),
    "fire and forget": (FORGET, {}, 1),
    "retry=True": ({}, {"retry": True}, 1),
    "retry=True, fire and forget": (FORGET, {"retry": True}, 1),
    "confirm_publish": ({"confirm_publish": True}, {}, 10),
}
"""The transport options, the arguments of `put`, and the divisor for the number of messages."""
COMPARISONS = (
    ("default", "fire and forget"),
    ("retry=True", "retry=True, fire and forget"),
    ("confirm_publish", "default"),
)


def putting(stack: ExitStack, url: str, mode: str, number: int) -> Contender:
    """Return a contender that puts messages into an empty queue, and makes one round trip."""
    options, arguments, divisor = MODES[mode]
    number = max(1, number // divisor)
    queue = stack.enter_context(Connection(url, transport_options=options)).SimpleQueue("modes")

    def run() -> None:
        for _ in range(number):
            queue.put(ORDER, **arguments)
        queue.qsize()

    return Contender(mode, run, number, queue.clear)


@pytest.fixture(params=["memory", "file", "shared", "minibroker", "amqp", "rabbitmq"])
def kind(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    return name


@pytest.fixture
def url(kind: str, brokers: Brokers, directory: Path) -> str:
    urls: dict[str, Callable[[], str]] = {
        "memory": lambda: "memory://defaults",
        "file": directory.as_uri,
        "shared": lambda: f"{directory.as_uri()}?shared=true",
        "minibroker": lambda: brokers.minibroker().url.replace("amqp://", "minibroker://", 1),
        "amqp": lambda: brokers.minibroker().url,
        "rabbitmq": brokers.rabbitmq_url,
    }
    return urls[kind]()


def bench_publish_modes(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    kind: str,
    url: str,
) -> None:
    """Compare the publisher's CPU time by default, with fire and forget, and with each confirm."""
    with ExitStack() as stack:
        modes = {mode: putting(stack, url, mode, sized(MESSAGES)) for mode in MODES}

        def one_round() -> None:
            for each in modes.values():
                each.get_ready()
                each.turn(time.process_time)

        benchmark.pedantic(one_round, rounds=ROUNDS)
    seconds = {mode: each.seconds for mode, each in modes.items()}
    report([
        Result.of_times(f"{kind}: {ours}", peer, seconds[ours], seconds[peer], cost=True)
        for ours, peer in COMPARISONS
    ])  # fmt: skip


def reading(stack: ExitStack, url: str, reader: str, prefetch: int, number: int) -> Contender:
    """Return a contender that reads and acks a backlog, with `get` or with an asyncio iterator."""
    name = f"{reader}-{prefetch}"
    queue = stack.enter_context(Connection(url)).SimpleQueue(name)
    if prefetch:
        queue.consumer.qos(prefetch_count=prefetch)

    def fill() -> None:
        queue.close()
        with queue.producer.batch():
            for _ in range(number):
                queue.put(ORDER)

    def get() -> None:
        for _ in range(number):
            queue.get(timeout=10).ack()

    async def iterate() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            if prefetch:
                await channel.qos(prefetch)
            async with (await channel.declare_queue(name, durable=True)).iterator() as messages:
                for _ in range(number):
                    (await anext(messages)).ack()

    run = get if reader == "get" else lambda: asyncio.run(iterate())
    return Contender(f"a prefetch limit of {prefetch}", run, number, fill)


@pytest.mark.parametrize("reader", ["get", "iterator"])
def bench_reading_modes(run_race: RunRace, sized: Sized, kind: str, url: str, reader: str) -> None:
    """Compare reading without a prefetch limit and with one."""
    with ExitStack() as stack:
        default, limited = (reading(stack, url, reader, each, sized(BACKLOG)) for each in (0, 100))
        run_race(Race(f"{kind}: {reader}", default, limited, cost=True), 5)
