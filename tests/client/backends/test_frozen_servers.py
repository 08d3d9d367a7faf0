"""Both clients time out while a real backend is frozen, and continue when it responds again.

No test measures time. If a timeout did not apply, the driver's own request timeout would close the
connection, so the call would raise a different error and the connection would not continue.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import contextmanager

import pytest

from minibroker_client import Connection, Queue, aio

from ...support.servers.shared import shared_server
from .namespaces import KINDS, url_of

pytestmark = pytest.mark.integration
SHORT, LONG = 0.2, 60
KOMBU_KINDS = {"redis", "moto", "mongodb", "azureservicebus"}
LAYOUTS = [
    *(pytest.param((kind, {}), id=kind) for kind in KINDS),
    *(
        pytest.param((kind, {"envelope": "kombu"}), id=f"{kind}-kombu")
        for kind in KINDS
        if kind in KOMBU_KINDS
    ),
]
CONFIRM = {"confirm_publish": True}


class Backend:
    """A server, with the transport options of one storage layout."""

    def __init__(self, server, options):
        self.server = server
        self.url = url_of(server)
        self.options = options

    @contextmanager
    def frozen(self):
        self.server.pause()
        try:
            yield
        finally:
            self.server.resume()

    def assert_stored_once(self, queue):
        """Check the queue. The message that timed out is absent if it had not been sent yet."""
        with Connection(self.url, transport_options=self.options) as connection:
            reader = connection.SimpleQueue(Queue(queue), no_ack=True)
            found = [reader.get(timeout=LONG).payload]
            while not {"before", "after"} <= set(found):
                found.append(reader.get(timeout=LONG).payload)
        assert found in (["before", "timed out", "after"], ["before", "after"])


@pytest.fixture(params=LAYOUTS)
def backend(request):
    kind, options = request.param
    # Each xdist worker has its own backend servers, so freezing one affects no other test.
    return Backend(shared_server(kind), options)


@pytest.fixture
def queue():
    return f"q{secrets.token_hex(6)}"


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("options", "timeouts"),
    [
        pytest.param({}, {"timeout": SHORT}, id="timeout without confirms"),
        pytest.param(CONFIRM, {"timeout": SHORT}, id="timeout"),
        pytest.param(CONFIRM, {"confirm_timeout": SHORT}, id="confirm_timeout"),
        pytest.param(CONFIRM, {"timeout": LONG, "confirm_timeout": SHORT}, id="both"),
    ],
)
def test_publish_times_out(backend, queue, options, timeouts):
    with Connection(backend.url, transport_options=backend.options | options) as connection:
        producer = connection.Producer(routing_key=queue)
        producer.publish("before", declare=[Queue(queue)])
        with backend.frozen():
            with pytest.raises(TimeoutError):
                producer.publish("timed out", **timeouts)
            assert connection.connected
        producer.publish("after", timeout=LONG)
    backend.assert_stored_once(queue)


@pytest.mark.sample(2)
def test_a_publish_times_out_in_its_declarations(backend, queue):
    with Connection(backend.url, transport_options=backend.options) as connection:
        producer = connection.Producer(routing_key=queue)
        producer.publish("before", declare=[Queue(queue)])
        with backend.frozen(), pytest.raises(TimeoutError, match="was not published"):
            producer.publish("timed out", declare=[Queue(f"{queue}.other")], timeout=SHORT)
        producer.publish("after", timeout=LONG)
    backend.assert_stored_once(queue)


def test_wait_for_confirms_times_out(backend, queue):
    options = backend.options | CONFIRM | {"confirm_window": 10}
    with Connection(backend.url, transport_options=options) as connection:
        producer = connection.Producer(routing_key=queue)
        producer.publish("before", declare=[Queue(queue)])
        connection.wait_for_confirms()

        def publish_and_wait():
            producer.publish("timed out", timeout=SHORT)
            connection.wait_for_confirms(timeout=SHORT)

        with backend.frozen(), pytest.raises(TimeoutError):
            publish_and_wait()
        producer.publish("after", timeout=LONG)
        connection.wait_for_confirms(timeout=LONG)
    backend.assert_stored_once(queue)


@pytest.mark.parametrize("confirm", [False, True])
def test_asyncio_publish_times_out(backend, queue, confirm):
    async def publish():
        async with aio.connect(backend.url, transport_options=backend.options) as connection:
            channel = await connection.channel(confirm)
            await channel.declare_queue(queue, durable=True)
            exchange = channel.default_exchange
            await exchange.publish("before", routing_key=queue)
            with backend.frozen(), pytest.raises(TimeoutError):
                await exchange.publish("timed out", routing_key=queue, timeout=SHORT)
            await exchange.publish("after", routing_key=queue, timeout=LONG)

    asyncio.run(publish())
    backend.assert_stored_once(queue)
