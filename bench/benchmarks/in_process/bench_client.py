"""Compares the client with Kombu, both on `memory://`: publish, consumer callback, ack.

Both libraries run the same benchmark code, in `in_memory_clients.py`, on the messages of
`harness/messages.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import repeat
from typing import TYPE_CHECKING, Any

import pytest

from ...harness.messages import Batch, Message, as_bytes, as_dicts
from ...harness.race import Contender, Race
from ...peers.libraries.in_memory_clients import KOMBU, OURS, Client
from .bench_core import threads

if TYPE_CHECKING:
    from ...conftest import OpenClient, RunRace, Sized

type Work = Callable[[Client, list[Message]], object]
type Source = Callable[[Client], Iterator[Message]]

MESSAGES = 2000
BODY = bytes(100)


def _race(
    case: str,
    number: int,
    clients: list[Client],
    work: Work = Client.one_by_one,
    source: Source = lambda _: as_bytes(),
) -> Race:
    """Return a race that runs the same work on both clients. `clients` lists ours first."""

    def contender(name: str, client: Client) -> Contender:
        batch = Batch(source(client), number)
        return Contender(name, lambda: work(client, batch.messages), number, batch.renew)

    ours, kombu = clients
    return Race(f"client, {case}", contender("minibroker", ours), contender("Kombu", kombu))


def _consuming(open_client: OpenClient) -> list[Client]:
    return [open_client(library).consume() for library in (OURS, KOMBU)]


def _with_options(messages: Iterator[Message], **options: Any) -> Iterator[Message]:
    return ((body, properties | options) for body, properties in messages)


def bench_bytes(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish bytes with a message ID, a correlation ID and three headers."""
    run_race(_race("bytes", sized(MESSAGES), _consuming(open_client)))


def bench_identical_bytes(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish the same 100 bytes without properties, which is the best case."""
    case, clients = "identical bytes (best case)", _consuming(open_client)
    run_race(_race(case, sized(MESSAGES), clients, source=lambda _: repeat((BODY, {}))))


def bench_json(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish dicts, which each library encodes as JSON and decodes again."""
    run_race(_race("json", sized(MESSAGES), _consuming(open_client), source=lambda _: as_dicts()))


def bench_headers(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish RPC requests to a consumer that reads a header and the properties for its reply."""

    def read(_body: bytes, message: Any) -> tuple[str, str, str]:
        properties = message.properties
        return message.headers["tenant"], properties["correlation_id"], properties["reply_to"]

    def source(_client: Client) -> Iterator[Message]:
        return _with_options(as_bytes(), reply_to="answers")

    clients = _consuming(open_client)
    for client in clients:
        client.consumer.register_callback(read)
    run_race(_race("bytes, consumer reads headers", sized(MESSAGES), clients, source=source))


def bench_retry_and_declare(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish dicts as Kombu's guide recommends, with `retry=True` and `declare`."""

    def source(client: Client) -> Iterator[Message]:
        policy = {"max_retries": 3}
        return _with_options(as_dicts(), retry=True, retry_policy=policy, declare=[client.exchange])

    clients = _consuming(open_client)
    run_race(_race("json, retry and declare", sized(MESSAGES), clients, source=source))


def bench_simple_queue(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Put, get and ack dicts with `SimpleQueue`."""
    number, clients = sized(MESSAGES), [open_client(library) for library in (OURS, KOMBU)]
    run_race(_race("SimpleQueue, json", number, clients, Client.put_and_get, lambda _: as_dicts()))


def bench_prefetch_1(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish batches to a consumer with a prefetch of 1."""
    clients = [open_client(library).consume(prefetch=1) for library in (OURS, KOMBU)]
    run_race(_race("prefetch 1, batches of 100", sized(MESSAGES), clients, Client.in_batches))


def bench_queue_get(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish, `queue.get()` and ack, without a consumer."""
    clients = [open_client(library) for library in (OURS, KOMBU)]
    run_race(_race("get", sized(MESSAGES), clients, Client.fetch))


def bench_fan_out_to_10(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Route each message to ten queues and consume all ten deliveries."""
    clients = [open_client(library, "fanout", queues=10).consume() for library in (OURS, KOMBU)]
    run_race(_race("fan-out to 10", sized(MESSAGES // 5), clients), rounds=11)


@pytest.mark.parametrize("shared", [True, False], ids=["one broker", "eight brokers"])
def bench_publishing_from_8_threads(run_race: RunRace, sized: Sized, shared: bool) -> None:
    """Compare eight publishing threads, each with its own connection and queue, with one thread.

    With one broker per thread they share only the interpreter, which shows the cost of the broker's
    lock.
    """
    number = sized(40 * MESSAGES)  # each thread runs for several of Python's time slices

    def publish(queue: Any, count: int) -> None:
        send = queue.channel.connection.Producer(routing_key=queue.name).publish
        for _ in range(count):
            send(BODY)

    with ExitStack() as stack:
        queues = []
        for name in "abcdefgh":
            url = "memory://threads" if shared else f"memory://thread-{name}"
            connection = stack.enter_context(OURS.Connection(url))
            queues.append(OURS.Queue(name)(connection.default_channel))
            queues[-1].declare()

        def empty() -> None:
            for queue in queues:
                queue.purge()

        def by_eight() -> None:
            with threads([lambda queue=queue: publish(queue, number // 8) for queue in queues]):
                pass

        def by_one() -> None:
            with threads([lambda: publish(queues[0], number)]):
                pass

        eight = Contender("8 threads", by_eight, number, empty)
        one = Contender("one thread", by_one, number, empty)
        case = "client, 8 threads, " + ("one broker" if shared else "one broker per thread")
        run_race(Race(case, eight, one))
