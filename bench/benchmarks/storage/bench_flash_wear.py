"""Measures the bytes that a gateway writes to storage for each 100-byte reading.

The gateway stores a reading in a data directory, and a bridge forwards and acks it. The figure is
`write_bytes` in /proc/self/io: the pages that the process has dirtied, without the writes of the
file system's journal. It depends on the time between readings, so they arrive at a fixed rate.
"""

from __future__ import annotations

import os
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker_client import Connection, Producer, Queue
from minibroker_client.bridge import Bridge, BridgeLink

from ...conftest import repeat
from ...harness.race import Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

COUNTERS = Path("/proc/self/io")
READING_SIZE = 100
PAUSE = 0.1
"""Seconds between two readings, or between two batches."""
BATCHES = 100
ROUNDS = 3


def _bytes_written() -> int:
    return int(re.findall(r"^write_bytes: (\d+)", COUNTERS.read_text("ascii"), re.MULTILINE)[0])


@pytest.mark.skipif(not COUNTERS.exists(), reason="the bytes are read from /proc")
@pytest.mark.parametrize(
    ("fsync", "batch"),
    [("always", 1), ("interval:1s", 1), ("interval:10s", 1), ("always", 10), ("always", 100)],
)
def bench_gateway(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    directory: Path,
    fsync: str,
    batch: int,
) -> None:
    """Publish each batch, wait for its confirms, and pause while the bridge forwards it."""
    batches = sized(BATCHES)
    found: list[float] = []
    url = f"{directory.as_uri()}?fsync={fsync}"
    with (
        Connection(url, transport_options={"confirm_window": batch}) as sensor,
        Broker() as central,
    ):
        central.connect().channel().declare_queue("readings", durable=True)
        channel = sensor.channel()
        Queue("readings", durable=True)(channel).declare()
        channel.confirm_select()
        producer = Producer(channel, routing_key="readings")

        def send() -> None:
            before = _bytes_written()
            for _ in range(batches):
                for _ in range(batch):
                    producer.publish(os.urandom(READING_SIZE), delivery_mode=2)
                channel.wait_for_confirms()
                time.sleep(PAUSE if benchmark.enabled else 0)
            found.append((_bytes_written() - before) / (batches * batch))

        with Bridge(BridgeLink(source=url, queue="readings", target=central, exchange="")):
            repeat(benchmark, send, lambda: None, ROUNDS)
    case = f"bytes written per reading, fsync={fsync}, batches of {batch}"
    report([Result(case, Spread.of(found))])
