"""Measures what it costs that no failed publish is silent: the publisher's CPU time for a `put`."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection

from ...harness.race import Contender, Result

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.servers.amqp_brokers import Brokers

MESSAGES = 5000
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


@pytest.mark.parametrize("kind", ["memory", "file", "shared", "minibroker", "amqp", "rabbitmq"])
def bench_publish_modes(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    brokers: Brokers,
    directory: Path,
    kind: str,
) -> None:
    """Compare the default with fire and forget, and with waiting for each confirm."""
    urls: dict[str, Callable[[], str]] = {
        "memory": lambda: "memory://modes",
        "file": directory.as_uri,
        "shared": lambda: f"{directory.as_uri()}?shared=true",
        "minibroker": lambda: brokers.minibroker().url.replace("amqp://", "minibroker://", 1),
        "amqp": lambda: brokers.minibroker().url,
        "rabbitmq": brokers.rabbitmq_url,
    }
    with ExitStack() as stack:
        modes = {mode: putting(stack, urls[kind](), mode, sized(MESSAGES)) for mode in MODES}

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
