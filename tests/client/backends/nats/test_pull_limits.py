"""The limits that an operator sets on a server, an account or a queue's consumer."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from minibroker_client.backends.nats import NatsDriver, fetcher, nats_driver
from minibroker_client.backends.nats.pulls import CONSUMER
from minibroker_client.remote.driver import DriverError

from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, declare, driver_factory, lease, outgoing, put
from .conftest import address_at

BODIES = [b"%d" % number for number in range(7)]
CONSUMER_LIMITS = [
    {"max_batch": 2},
    {"max_expires": 20_000_000},
    {"max_bytes": 400},
    {"max_bytes": 1},
    {"max_ack_pending": 2},
]
SERVER_LIMITS = {
    "server": {"jetstream": {"limits": {"max_request_batch": 2, "max_ack_pending": 3}}},
    "account": {
        "accounts": {"a": {"jetstream": {"max_ack_pending": 3}, "users": [{"user": "u"}]}},
        "no_auth_user": "u",
    },
}


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(fetcher, "SILENCE_TIMEOUT", 0.02)
    monkeypatch.setattr(nats_driver, "PULL_RETRY_DELAY", 0.01)


@pytest.fixture
def api(plain_client, driver):
    """Return a function that calls the JetStream API for the consumer of the queue `q`."""

    def api(operation, **body):
        subject = f"$JS.API.CONSUMER.{operation}.{driver.prefix}+q.{CONSUMER}"
        data = json.dumps(body).encode() if body else b""
        reply = plain_client.call(plain_client.client.request(subject, data, TIMEOUT))
        found = json.loads(reply.data)
        assert "error" not in found
        return found

    return api


def reconfigure(api, settings, recreate=False):
    info = api("INFO")
    if recreate:
        api("DELETE")
    api("DURABLE.CREATE", stream_name=info["stream_name"], config=info["config"] | settings)


def drain(driver, queues, wait):
    """Receive `BODIES`. Each call must return a message, because the queue has some."""
    received = []
    while len(received) < len(BODIES):
        leased = driver.lease([(queue, 100) for queue in queues], wait)
        assert leased
        driver.ack(leased)
        received += bodies(leased)
    return received


@pytest.mark.parametrize("limits", SERVER_LIMITS)
def test_all_messages_arrive_under_the_limits_of_a_server(server, limits):
    server.configure(**SERVER_LIMITS[limits])
    server.start()
    with driver_factory(address_at(server.port), NatsDriver) as open_driver:
        declare(driver := open_driver())
        put(driver, *BODIES)
        assert drain(driver, ["q"], 1) == BODIES
        put(driver, *BODIES)
        assert driver.purge("q") == len(BODIES)


@pytest.mark.sample(5)
@pytest.mark.parametrize("limit", CONSUMER_LIMITS, ids=str)
@pytest.mark.parametrize(("queues", "wait"), [(["q"], 0), (["q"], 1), (["idle", "q"], 0.05)])
def test_all_messages_arrive_after_a_consumer_gets_a_limit(driver, api, limit, queues, wait):
    declare(driver, "idle")
    put(driver, *BODIES)
    reconfigure(api, limit)
    assert sorted(drain(driver, queues, wait)) == BODIES


def test_a_busy_queue_does_not_hide_another_queues_new_limit(driver, api):
    declare(driver, "busy")
    driver.put([outgoing(b"limited"), *[outgoing(queue="busy")] * 200])
    reconfigure(api, {"max_batch": 1})
    wait_until(lambda: b"limited" in bodies(driver.lease([("busy", 1), ("q", 2)], 1)))
    assert driver.size("busy")


@pytest.mark.parametrize("cause", ["max_ack_pending", "pause"])
def test_a_consumer_that_withholds_messages_does_not_end_the_connection(driver, api, cause):
    put(driver, b"held", b"next")
    held = lease(driver, 1)
    if cause == "pause":
        api("PAUSE", pause_until="2200-01-01T00:00:00Z")
    else:
        reconfigure(api, {"max_ack_pending": 1})
    assert lease(driver) == []
    assert not driver.is_empty("q")
    driver.ack(held)
    api("PAUSE")
    assert bodies(lease(driver)) == [b"next"]
    assert driver.is_empty("q")


def test_clients_wait_in_the_server_at_max_ack_pending(driver, open_driver, api):
    reconfigure(api, {"max_ack_pending": 1})
    put(driver, b"held", b"next")
    held = lease(driver, 1)
    others = [open_driver() for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        calls = [pool.submit(each.lease, [("q", 9)], TIMEOUT) for each in others]
        wait_until(lambda: api("INFO")["num_waiting"] == 3)
        driver.ack(held)
        wait_until(lambda: any(each.done() and each.result() for each in calls))
        wait_until(lambda: [each.interrupt() for each in others] and all(c.done() for c in calls))


def test_a_client_beyond_max_waiting_warns_and_is_served_later(driver, open_driver, api, caplog):
    reconfigure(api, {"max_waiting": 1}, recreate=True)
    other = open_driver()
    with ThreadPoolExecutor() as pool:
        first = pool.submit(other.lease, [("q", 1)], TIMEOUT)
        wait_until(lambda: api("INFO")["num_waiting"])
        assert driver.lease([("q", 1)], 1) == driver.lease([("q", 1)], 1) == []
        put(driver, b"first", b"second")
        assert bodies(first.result()) == [b"first"]
    assert bodies(lease(driver)) == [b"second"]
    assert caplog.text.count("max_waiting") == 1


def test_any_other_rejection_is_an_error(driver, api):
    put(driver, b"job")
    reconfigure(api, {"priority_groups": ["a"], "priority_policy": "overflow"})
    with pytest.raises(DriverError, match=r"queue 'q'.*400 Bad Request - Priority Group missing"):
        lease(driver)
