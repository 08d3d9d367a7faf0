"""Delayed messages, workers and the client registry on a server that has no space left."""

import json
import secrets

import pytest

from minibroker_client import Connection, JobClient, Queue, Worker
from minibroker_client.backends.core.shared import wall_clock
from minibroker_client.backends.nats import NatsDriver, overdue, streams
from minibroker_client.exceptions import ConnectionForced, NotSupported

from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, declare, driver_factory, lease, outgoing
from .conftest import PlainClient, address_at

pytestmark = pytest.mark.integration
LIMIT = 1_000_000
DELAY = 600


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(overdue, "GRACE_MS", 300)
    monkeypatch.setattr(overdue, "CHECK_INTERVAL", 0.05)
    monkeypatch.setattr(overdue, "RETRY_INTERVAL", 0.05)


@pytest.fixture
def small_server(server):
    server.configure(jetstream={"max_file_store": LIMIT}, max_payload=100_000)
    server.start()
    return server


@pytest.fixture
def open_driver(small_server):
    with driver_factory(address_at(small_server.port, lease=TIMEOUT), NatsDriver) as open_driver:
        yield open_driver


@pytest.fixture
def plain_client(small_server):
    plain_client = PlainClient(small_server.url)
    yield plain_client
    plain_client.close()


def fill(driver, queue="filler", delay=0):
    """Publish until the server is full, and return the number of stored messages."""
    declare(driver, queue)
    count = 0
    while not driver.put([outgoing(bytes(90_000), queue, delay)]).refused:
        count += 1
    return count


def wait_until_overdue():
    end = wall_clock() + DELAY + 400
    wait_until(lambda: wall_clock() > end)  # by the server's clock


def stored(plain_client):
    return plain_client.call(plain_client.stream.stream_info("minibroker+q")).state.messages


def drain(drivers, plain_client):
    """Lease and ack until the stream is empty, and return the leases."""
    leases = []

    def is_drained():
        taken = [(driver, lease(driver)) for driver in drivers]
        for driver, leased in taken:
            driver.ack(leased)
            leases.extend(leased)
        return not stored(plain_client)

    wait_until(is_drained)
    return leases


def schedule_as_released(driver, message):
    """Publish a schedule whose subject has no due time, as 0.4.0 and earlier do."""
    _, body, headers = driver._call(driver._streams._publish_request(message))
    subject = f"{streams.stream_names('q', driver.prefix).delayed_subject}.{secrets.token_hex(12)}"
    [reply] = driver._call(driver._wire.request_all([(subject, body, headers)]))
    assert "error" not in json.loads(reply.data)


def test_messages_that_fell_due_are_delivered_once_when_there_is_room(open_driver, plain_client):
    driver = open_driver(deduplicate=True)
    declare(driver)
    current = outgoing(b"current", delay=DELAY, message_id="1", headers={"a": "é"})
    headers = driver._call(driver._streams._publish_request(outgoing(b"", delay=DELAY)))[2]
    largest = bytes(100_000 - streams.payload_size(headers, b""))
    assert not driver.put([current, outgoing(largest, delay=DELAY)]).refused
    schedule_as_released(driver, outgoing(b"released", delay=DELAY))
    fill(driver)
    wait_until_overdue()
    driver.purge("filler")
    leases = drain([driver, open_driver()], plain_client)
    # The largest message has no room for the header that stops two consumers from restarting it.
    assert largest in bodies(leases)
    assert sorted(each for each in bodies(leases) if each != largest) == [b"current", b"released"]
    assert current.message.properties in [each.message.properties for each in leases]
    assert {each.deliveries for each in leases} == {0}


def test_a_server_that_is_full_of_delayed_messages_is_drained(open_driver, plain_client):
    driver = open_driver()
    count = fill(driver, "q", DELAY)
    wait_until_overdue()
    assert len(drain([driver, open_driver()], plain_client)) == count


def test_a_leased_schedule_is_not_restarted(open_driver, plain_client):
    driver, other = open_driver(), open_driver()
    declare(driver)
    driver.put([outgoing(b"job", delay=DELAY)])
    fill(driver)
    wait_until_overdue()
    leased = wait_until(lambda: lease(driver))
    driver.purge("filler")
    assert other.lease([("q", 1)], 0.5) == []
    driver.nack(leased)
    assert bodies(drain([other], plain_client)) == [b"job"]


def test_a_leased_schedule_does_not_hold_up_the_others(open_driver):
    driver, other = open_driver(), open_driver()
    declare(driver)
    driver.put([outgoing(b"1", delay=DELAY), outgoing(b"2", delay=DELAY)])
    fill(driver)
    wait_until_overdue()
    held = wait_until(lambda: driver.lease([("q", 1)], 0))
    assert sorted(bodies(held + wait_until(lambda: lease(other)))) == [b"1", b"2"]


def test_schedules_that_are_not_due_are_left_alone(open_driver, plain_client):
    driver = open_driver()
    declare(driver)
    driver.put([outgoing(delay=3_600_000)])
    schedule_as_released(driver, outgoing(delay=3_600_000))
    assert lease(driver) == []
    state = plain_client.call(plain_client.stream.stream_info("minibroker+q")).state
    assert (state.messages, state.last_seq, state.consumer_count) == (2, 2, 1)


def test_a_job_that_fails_on_a_full_server_is_dead_lettered_later(small_server, open_driver):
    driver, done = open_driver(), []
    with JobClient(small_server.url) as client:
        client.send("jobs", "bad")
        client.send("jobs", "good")
    fill(driver)
    worker = Worker(small_server.url, concurrency=2)

    @worker.handler("jobs", retries=0)
    def handle(body):
        done.append(body)
        assert body == "good"

    with worker, Connection(small_server.url) as connection:
        wait_until(lambda: set(done) == {"bad", "good"})
        driver.purge("filler")
        wait_until(lambda: driver.size("jobs.dead"))
        assert connection.SimpleQueue(Queue("jobs.dead")).get(timeout=TIMEOUT).payload == "bad"


def test_a_worker_with_a_new_queue_drains_the_server_and_then_declares_it(
    small_server, open_driver
):
    with JobClient(small_server.url) as client:
        client.send("jobs", "job")
    fill(open_driver())
    worker, done = Worker(small_server.url), []
    worker.handler("new")(done.append)
    with pytest.raises(ConnectionForced, match="insufficient|exceeded"):
        worker.start()  # it has nothing to drain
    worker.handler("jobs")(done.append)
    with worker, JobClient(small_server.url) as client:
        wait_until(lambda: done)
        assert not worker.healthy
        open_driver().purge("filler")
        wait_until(lambda: worker.healthy)
        client.send("new", "later")
        wait_until(lambda: done == ["job", "later"])


def test_the_registry_is_used_again_when_there_is_room(small_server, open_driver):
    driver = open_driver()
    with Connection(small_server.url, transport_options={"lease": 0.3}) as connection:

        def declare_temporary():
            try:
                return Queue("temporary", auto_delete=True)(connection.channel()).declare()
            except NotSupported:
                return None

        fill(driver)
        assert not declare_temporary()
        driver.purge("filler")
        wait_until(declare_temporary)
