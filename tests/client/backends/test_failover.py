"""Backend restarts and failover to another server, as seen by an application."""

from __future__ import annotations

import threading
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.exceptions import LeaseLost

from ...support.servers.kinds import SERVERS, create_server
from ...support.waiting import TIMEOUT
from .namespaces import KINDS, url_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client import Message

    from ...support.servers.backends import BackendServer

    StartServer = Callable[[str], BackendServer]

pytestmark = pytest.mark.integration
DURABLE = [server.kind for server in SERVERS if server.durable and server.kind in KINDS]
OPTIONS = {"recover": True, "interval_start": 0.05, "interval_step": 0, "lease": 2}


@pytest.fixture
def start_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StartServer]:
    """Yield a function that starts a dedicated server of a given kind."""

    def start_server(kind: str) -> BackendServer:
        options = {"lock": 2} if kind == "azureservicebus" else {}
        server = stack.enter_context(create_server(kind, tmp_path_factory.mktemp(kind), **options))
        if server.service:
            pytest.skip("a real service cannot be killed")
        return server

    with ExitStack() as stack:
        yield start_server


def drain_until(connection: Connection, is_done: Callable[[], object]) -> None:
    while not is_done():
        connection.drain_events(timeout=TIMEOUT)


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", DURABLE)
def test_a_consumer_resumes_after_its_server_was_killed_in_mid_traffic(
    kind: str, start_server: StartServer
) -> None:
    server = start_server(kind)
    got: list[str] = []
    queue = Queue("q", durable=True)

    def receive(body: str, message: Message) -> None:
        got.append(body)
        try:
            message.ack()
        except LeaseLost:
            got.remove(body)

    with (
        Connection(url_of(server), transport_options=OPTIONS) as connection,
        Connection(url_of(server), transport_options=OPTIONS) as other,
    ):
        producer = other.Producer(auto_declare=False)
        policy = {"interval_start": 0.05, "interval_step": 0, "max_retries": 400}
        with connection.Consumer([queue], callbacks=[receive], prefetch_count=3):
            for number in range(5):
                producer.publish(f"before {number}", routing_key="q", declare=[queue])
            drain_until(connection, lambda: len(got) >= 2)
            server.kill()
            back = threading.Thread(target=server.start)
            back.start()
            for number in range(5):
                producer.publish(
                    f"after {number}", routing_key="q", retry=True, retry_policy=policy
                )
            back.join()
            expected = {f"{when} {number}" for when in ("before", "after") for number in range(5)}
            drain_until(connection, lambda: set(got) >= expected)
    assert set(got) == expected


@pytest.mark.skipif("redis" not in KINDS, reason="Redis is not selected")
def test_a_program_fails_over_to_the_next_url(start_server: StartServer) -> None:
    first, second = start_server("redis"), start_server("redis")
    urls = f"{url_of(first)};{url_of(second)}"
    got: list[str] = []
    with Connection(urls, transport_options=OPTIONS) as connection:
        queue = Queue("q", durable=True)

        def receive(body: str, message: Message) -> None:
            got.append(body)
            message.ack()

        with connection.Consumer([queue], callbacks=[receive]):
            connection.Producer().publish("at the first", routing_key="q")
            drain_until(connection, lambda: got)
            first.kill()
            with Connection(url_of(second)) as there:
                there.Producer().publish("at the second", routing_key="q", declare=[queue])
            drain_until(connection, lambda: len(got) == 2)
        assert connection.as_uri() == f"{url_of(second)}"
    assert got == ["at the first", "at the second"]


@pytest.mark.parametrize("kind", DURABLE)
def test_publishes_during_an_outage_are_buffered_and_sent_after_reconnecting(
    kind: str, start_server: StartServer
) -> None:
    server = start_server(kind)
    options = {**OPTIONS, "buffer": {"max_messages": 100}}
    queue = Queue("q", durable=True)
    with Connection(url_of(server), transport_options=options) as connection:
        producer = connection.Producer()
        producer.publish("before", routing_key="q", declare=[queue])
        connection.wait_for_confirms(TIMEOUT)
        server.kill()
        for number in range(3):
            producer.publish(f"away {number}", routing_key="q")
        server.start()
        connection.wait_for_confirms(TIMEOUT)
    got: list[str] = []
    with Connection(url_of(server), transport_options=OPTIONS) as connection:

        def receive(body: str, message: Message) -> None:
            got.append(body)
            message.ack()

        with connection.Consumer([queue], callbacks=[receive]):
            drain_until(connection, lambda: len(got) >= 4)
    assert list(dict.fromkeys(got)) == ["before", "away 0", "away 1", "away 2"]
