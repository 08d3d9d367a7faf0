"""An outage lasts until the restored consumers have fetched, and no longer."""

from contextlib import closing, suppress

import pytest

from minibroker_client import Connection, Queue, Worker
from minibroker_client.exceptions import OperationalError

from ....support.waiting import TIMEOUT, wait_until
from .redis import FaultyRedis

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def server(third_party_server, resolver, tmp_path_factory):
    with FaultyRedis(tmp_path_factory.mktemp("redis")) as faulty:
        yield faulty


def test_a_worker_that_may_not_wait_for_messages_backs_off(server, options):
    delays = []
    worker = Worker(
        server.url, transport_options=options | {"errback": lambda _, delay: delays.append(delay)}
    )
    worker.handler("empty")(print)
    with server._changed_user("-xread", "+xread"), worker:
        wait_until(lambda: len(delays) > 1)
        assert not worker.healthy


def test_the_retry_limit_spans_short_calls(server, options):
    options |= {"recover": True, "max_retries": 2}
    with (
        closing(Connection(server.url, transport_options=options)) as connection,
        connection.Consumer(Queue("empty"), callbacks=[print]),
        server.forbidden_consuming(options),
    ):

        def poll():
            with suppress(TimeoutError):
                connection.drain_events(timeout=0.01)

        with pytest.raises(OperationalError, match="can't run|permission"):
            wait_until(poll)


def test_each_loss_of_a_working_connection_is_recovered_without_a_retry(server, options):
    options |= {"recover": True, "max_retries": 0}
    bodies = []
    with (
        closing(Connection(server.url, transport_options=options)) as connection,
        connection.Consumer(
            Queue("q"), on_message=lambda each: bodies.append(each.payload), no_ack=True
        ),
    ):
        for body in range(3):
            server.drop_connections()
            with Connection(server.url, transport_options=options) as publisher:
                publisher.Producer().publish(body, routing_key="q")
            connection.drain_events(timeout=TIMEOUT)
    assert bodies == [0, 1, 2]
