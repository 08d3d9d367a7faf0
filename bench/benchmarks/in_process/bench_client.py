"""Compares the client with Kombu, both on `memory://`: publish, consumer callback, ack.

Both libraries run the same benchmark code, in `in_memory_clients.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, TypeAlias

import pytest

from ...harness.race import Contender, Race
from ...peers.libraries.in_memory_clients import KOMBU, OURS, Client
from .bench_core import threads

if TYPE_CHECKING:
    from ...conftest import OpenClient, RunRace, Sized

Work: TypeAlias = Callable[[Client], object]

MESSAGES = 2000
BODY = bytes(100)
TASK = {
    "id": 12345,
    "task": "orders.send",
    "args": [1, 2, 3],
    "kwargs": {"dry": False, "to": "a" * 9},
}
"""A payload that is 100 bytes long as JSON."""


def _race(case: str, number: int, clients: list[Client], work: Work) -> Race:
    """Return a race that runs the same work on both clients. `clients` lists ours first."""
    ours, kombu = clients
    return Race(
        f"client, {case}",
        Contender("minibroker", lambda: work(ours), number),
        Contender("Kombu", lambda: work(kombu), number),
    )


def _consuming(open_client: OpenClient) -> list[Client]:
    return [open_client(library).consume() for library in (OURS, KOMBU)]


def _one_by_one(number: int, body: Any = BODY, **arguments: Any) -> Work:
    return lambda client: client.one_by_one(number, body, **arguments)


def bench_bytes(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish bytes without a content type, so that the library has to detect it."""
    number = sized(MESSAGES)
    run_race(_race("bytes", number, _consuming(open_client), _one_by_one(number)))


def bench_bytes_with_content_type(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish bytes with a content type, as applications do that encode bodies themselves."""
    number = sized(MESSAGES)
    content = {"content_type": "application/data", "content_encoding": "binary"}
    work = _one_by_one(number, **content)
    run_race(_race("bytes, explicit content type", number, _consuming(open_client), work))


def bench_bytes_to_an_exchange(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish with an explicit exchange name and routing key."""
    number = sized(MESSAGES)

    def work(client: Client) -> None:
        client.one_by_one(number, BODY, exchange=client.name, routing_key="key")

    run_race(_race("bytes, explicit exchange", number, _consuming(open_client), work))


def bench_batches_of_100(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish 100 messages, then drain them."""
    number = sized(MESSAGES)

    def work(client: Client) -> None:
        client.in_batches(number, 100, BODY)

    run_race(_race("bytes, batches of 100", number, _consuming(open_client), work))


def bench_json(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish a dict that each library encodes to 100 bytes of JSON and decodes again.

    The standard library's `json`, which both use, accounts for 4 us per message.
    """
    number = sized(MESSAGES)
    work = _one_by_one(number, TASK, serializer="json")
    run_race(_race("json", number, _consuming(open_client), work))


def bench_text(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish text that the sender has already encoded; it is decoded for the consumer."""
    number = sized(MESSAGES)
    content = {"content_type": "application/text", "content_encoding": "utf-8"}
    work = _one_by_one(number, **content)
    run_race(_race("text", number, _consuming(open_client), work))


def bench_headers(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish an RPC request: three headers, a correlation id and a reply-to."""
    number = sized(MESSAGES)
    headers = {"id": "0b4c", "task": "orders.send", "retries": 0}
    work = _one_by_one(number, headers=headers, correlation_id="0b4c", reply_to="answers")
    run_race(_race("bytes, headers", number, _consuming(open_client), work))


def bench_retry_and_declare(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish a dict as Kombu's guide recommends, with `retry=True` and `declare`."""
    number = sized(MESSAGES)

    def work(client: Client) -> None:
        options = {"retry_policy": {"max_retries": 3}, "declare": [client.exchange]}
        client.one_by_one(number, TASK, retry=True, **options)

    run_race(_race("json, retry and declare", number, _consuming(open_client), work))


def bench_simple_queue(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Put, get and ack a dict with `SimpleQueue`."""
    number = sized(MESSAGES)
    clients = [open_client(library) for library in (OURS, KOMBU)]

    def work(client: Client) -> None:
        client.put_and_get(number, TASK)

    run_race(_race("SimpleQueue, json", number, clients, work))


def bench_prefetch_1(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish batches to a consumer with a prefetch of 1."""
    number = sized(MESSAGES)
    clients = [open_client(library).consume(prefetch=1) for library in (OURS, KOMBU)]

    def work(client: Client) -> None:
        client.in_batches(number, 100, BODY)

    run_race(_race("prefetch 1, batches of 100", number, clients, work))


def bench_priorities(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish messages with a priority to a queue that has no priorities."""
    number = sized(MESSAGES)
    work = _one_by_one(number, priority=5)
    run_race(_race("bytes, with priority", number, _consuming(open_client), work))


def bench_get(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Publish, `queue.get()` and ack, without a consumer."""
    number = sized(MESSAGES)
    clients = [open_client(library) for library in (OURS, KOMBU)]
    run_race(_race("get", number, clients, lambda client: client.fetch(number, BODY)))


def bench_fan_out_to_10(run_race: RunRace, open_client: OpenClient, sized: Sized) -> None:
    """Route each message to ten queues and consume all ten deliveries."""
    number = sized(MESSAGES // 5)
    clients = [open_client(library, "fanout", queues=10).consume() for library in (OURS, KOMBU)]
    run_race(_race("fan-out to 10", number, clients, _one_by_one(number)), rounds=11)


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
