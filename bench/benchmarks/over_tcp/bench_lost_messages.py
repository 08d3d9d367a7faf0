"""Counts the messages that one program loses with Kombu's defaults and with ours."""

from __future__ import annotations

import random
import time
from contextlib import ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import kombu
import pytest

import minibroker_client
from minibroker_client import Connection, Queue

from ...conftest import repeat
from ...harness.race import Result, Spread
from ...peers.libraries.child_process import ChildProcess
from ...peers.servers import launchers
from ...peers.servers.backends import Backend, start_server
from . import lost_messages_child
from .lost_messages_child import REDELIVERY, consume

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.servers.amqp_brokers import Brokers

MESSAGES = 1000
ROUNDS = 5
KILLS = 20
BACKLOG = 100
"""The messages that are added before each start of a consumer, so that it is never idle."""


@dataclass(slots=True)
class Publisher:
    """A library, and how the program publishes with it."""

    library: Any
    waits: bool
    """Whether `publish` waits for its confirm, so that no second message is ever in flight."""
    options: dict[str, Any] = field(default_factory=dict)
    """The transport options."""
    arguments: dict[str, Any] = field(default_factory=dict)
    """The arguments of `publish`."""
    in_batch: bool = False


CONFIRMS = {"confirm_publish": True}
PUBLISHERS = {
    "MiniBroker": Publisher(minibroker_client, waits=True),
    "MiniBroker in a batch": Publisher(minibroker_client, waits=False, in_batch=True),
    "Kombu": Publisher(kombu, waits=False),
    "Kombu with confirm_publish": Publisher(kombu, waits=True, options=CONFIRMS),
    "Kombu with confirm_publish and mandatory": Publisher(
        kombu, waits=True, options=CONFIRMS, arguments={"mandatory": True}
    ),
}


@dataclass(slots=True)
class Fault:
    """A reason for publishes to fail."""

    arguments: dict[str, Any] = field(default_factory=dict)
    """The arguments of `publish`."""
    is_full: bool = False
    """Whether the queue rejects publishes once it has half of the messages."""
    drops_connection: bool = False
    """Whether the connection is reset halfway, with up to a tenth of the messages in flight."""


FAULTS = {
    "missing queue": Fault({"routing_key": "odrers"}),
    "missing exchange": Fault({"exchange": "shpo"}),
    "full queue": Fault(is_full=True),
    "dropped connection": Fault(drops_connection=True),
    "dropped connection, retry=True": Fault({"retry": True}, drops_connection=True),
}


def publish(
    publisher: Publisher, url: str, fault: Fault, number: int, before: Callable[[int], None]
) -> tuple[set[int], bool]:
    """Publish until the first exception.

    Return the messages that were accepted and that no exception lists, and whether one was raised.
    """
    arguments = {"routing_key": "orders", **publisher.arguments, **fault.arguments}
    accepted = set()
    try:
        with publisher.library.Connection(url, transport_options=publisher.options) as connection:
            producer = connection.Producer()
            with producer.batch() if publisher.in_batch else nullcontext():
                for body in range(number):
                    before(body)
                    producer.publish(body, **arguments)
                    accepted.add(body)
    except Exception as error:  # noqa: BLE001 -- any exception notifies the program
        listed = {each.message.payload for each in getattr(error, "failed_messages", ())}
        return accepted - listed, True
    return accepted, False


def lose_publishes(publisher: Publisher, url: str, fault: Fault, number: int) -> tuple[int, bool]:
    """Return the number of accepted messages that are missing, and whether the program raised."""
    limit = {"x-max-length": number // 2, "x-overflow": "reject-publish"}
    address = urlsplit(url)
    with Connection(url) as observer, launchers.Proxy(address.port) as proxy:
        queue = Queue("orders", queue_arguments=limit if fault.is_full else None)(observer)
        queue.declare()
        in_flight = 0 if publisher.waits else number // 10

        def before(body: int) -> None:
            if fault.drops_connection and body == number // 2:
                launchers.wait_until(lambda: queue.queue_declare().message_count == body)
                proxy.discarding = True
            if fault.drops_connection and body == number // 2 + in_flight:
                proxy.cut_and_resume()

        proxied = proxy.url() + address.path.removeprefix("/")
        accepted, has_raised = publish(publisher, proxied, fault, number, before)
        arrived = {each.payload for each in iter(partial(queue.get, no_ack=True), None)}
        queue.delete()
    return len(accepted - arrived), has_raised


@pytest.mark.parametrize("publisher", PUBLISHERS)
@pytest.mark.parametrize("fault", FAULTS)
def bench_failed_publishes(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    brokers: Brokers,
    fault: str,
    publisher: str,
) -> None:
    """Count the messages that a publisher on RabbitMQ loses although no exception lists them."""
    url = brokers.rabbitmq_url()
    run = partial(lose_publishes, PUBLISHERS[publisher], url, FAULTS[fault], sized(MESSAGES))
    rounds: list[tuple[int, bool]] = []
    repeat(benchmark, lambda: rounds.append(run()), lambda: None, ROUNDS)
    lost, raised = zip(*rounds, strict=True)
    case = f"{fault}, {publisher}: messages lost ({sum(raised)} of {len(rounds)} runs raised)"
    report([Result(case, Spread.of(lost))])


def lose_deliveries(library: Any, url: str, ledger: Path, kills: int) -> int:
    """Kill a busy consumer repeatedly, and return the number of messages that it never handled."""
    delays = random.Random(0)
    with library.Connection(url) as connection, connection.SimpleQueue("orders") as queue:
        for first in range(0, kills * BACKLOG, BACKLOG):
            for body in range(first, first + BACKLOG):
                queue.put(body)
            with closing(ChildProcess(lost_messages_child, library.__name__, url, ledger)) as child:
                child.expect("connected")
                time.sleep(delays.uniform(0.02, 0.1))
    time.sleep(2 * REDELIVERY)
    with lost_messages_child.connect(library, url) as connection:
        if library is kombu:  # it would restore ten messages at a time, every ten seconds
            connection.default_channel.qos.restore_visible(num=kills * BACKLOG, interval=1)
        with suppress(TimeoutError):
            consume(library, connection, ledger, timeout=2 * REDELIVERY)
        if library is kombu:
            assert not connection.default_channel.client.hlen("unacked")
    return kills * BACKLOG - len(set(ledger.read_bytes().split()))


@pytest.mark.parametrize("library", [minibroker_client, kombu], ids=lambda each: each.__name__)
def bench_killed_consumer(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    tmp_path: Path,
    library: Any,
) -> None:
    """Count the messages that Redis never delivers again after `kill -9` of their consumer."""
    kills, lost = sized(KILLS), []
    ledger = tmp_path / "ledger"
    with ExitStack() as stack:
        url = start_server(Backend("Redis", "redis", BACKLOG), tmp_path, stack).url
        run = partial(lose_deliveries, library, url, ledger, kills)
        repeat(benchmark, lambda: lost.append(run()), lambda: ledger.write_bytes(b""), ROUNDS)
    report([Result(f"{kills} kills, {library.__name__}: messages lost", Spread.of(lost))])
