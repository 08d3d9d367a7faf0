"""The table of failures, with Mosquitto as the target or the source of a bridge."""

import re
from contextlib import ExitStack, closing

import pytest

from minibroker import Broker
from minibroker_client.bridge import Bridge, BridgeLink

from ....support.waiting import wait_until
from ...bridge.conftest import BrokerEnd
from ...bridge.mqtt.conftest import QUICK_RETRIES, MqttPeer
from ...bridge.mqtt.test_mosquitto import create_subscription, kill_bridge_when
from .base import FAILURES, HOST
from .mqtt import FaultyMosquitto

pytestmark = [pytest.mark.integration, pytest.mark.parametrize("protocol", ["5", "3.1.1"])]
UNDETECTABLE = {
    ("target", "missing_permission", "3.1.1"): "Mosquitto confirms a forbidden message",
    ("target", "message_size_limit", "3.1.1"): "Mosquitto confirms an oversized message",
    ("source", "missing_permission", "3.1.1"): "Mosquitto grants a forbidden subscription",
    ("source", "missing_permission", "5"): "Mosquitto grants a forbidden subscription",
}
"""The rows in which Mosquitto discards messages without notifying the client."""


def skip_if_undetectable(*row):
    if row in UNDETECTABLE:
        pytest.skip(UNDETECTABLE[row])


@pytest.fixture
def server(third_party_server, resolver, tmp_path):
    with FaultyMosquitto(tmp_path) as faulty:
        faulty.resolver = resolver
        yield faulty


@pytest.fixture
def local():
    with Broker() as broker, (end := BrokerEnd(broker)).connection:
        yield end


@pytest.fixture
def link(server, local, protocol):
    """Return a factory for links with Mosquitto on one side, which delete unfit messages."""

    def make_link(side, **settings):
        url = f"{server.url}?protocol={protocol}"
        ends = {"source": local.where, "target": local.where, side: url}
        defaults = {"name": side, "queue": "q", "exchange": "", "unfit": "drop"}
        return BridgeLink(**defaults | ends | QUICK_RETRIES | settings)

    return make_link


def health(bridge):
    [only] = bridge.health().values()
    return only


def wait_for_error(bridge, cause):
    wait_until(
        lambda: re.search(cause, str(health(bridge).last_error)),
        lambda: f"{cause!r}, not {health(bridge).last_error!r}",
    )


def publish(server, *bodies):
    with closing(MqttPeer(server.mosquitto)) as peer:
        peer.publish("q", *bodies)


def receive(local, last):
    """Wait for the message `last`, and return the bodies without duplicates."""
    bodies = []
    wait_until(lambda: bodies.extend(local.bodies()) or last in bodies, lambda: f"{last}: {bodies}")
    return list(dict.fromkeys(bodies))


@pytest.mark.parametrize("failure", FAILURES)
def test_a_failing_target_is_retried_and_its_error_names_the_cause(
    server, local, link, protocol, failure
):
    skip_if_undetectable("target", failure, protocol)
    create_subscription(link("source"))
    with Bridge(link("target")) as bridge:
        local.publish(b"before")
        wait_until(lambda: health(bridge).forwarded == 1)
        with server.failing(failure):
            local.publish(b"1", b"2", b"3")
            wait_for_error(bridge, server.causes[failure])
            errors = health(bridge).errors
            wait_until(lambda: health(bridge).errors > errors + 7)  # enough to suspect a message
            assert (health(bridge).forwarded, health(bridge).dropped) == (1, 0)
        wait_until(lambda: health(bridge).forwarded == 4)
    with Bridge(link("source")):
        assert receive(local, b"3") == [b"before", b"1", b"2", b"3"]


@pytest.mark.parametrize("failure", FAILURES)
def test_a_failing_source_is_retried_and_its_error_names_the_cause(
    server, local, link, protocol, failure
):
    skip_if_undetectable("source", failure, protocol)
    create_subscription(link("source"))
    publish(server, b"before")
    with ExitStack() as stack:
        with server.failing(failure):
            bridge = stack.enter_context(Bridge(link("source")))
            wait_for_error(bridge, server.causes[failure])
        publish(server, b"after")
        assert receive(local, b"after") == [b"before", b"after"]


@pytest.mark.parametrize("unfit", ["retry", "drop"])
@pytest.mark.parametrize("limit", ["message_size_limit", "max_packet_size"])
def test_an_oversized_message_is_unfit_and_later_ones_are_forwarded(
    server, local, link, protocol, limit, unfit
):
    skip_if_undetectable("target", limit, protocol)
    local.publish(bytes(server.oversized), b"1", b"2")
    with server.configured(f"{limit} {server.oversized - 1}"):
        create_subscription(link("source"))
        with Bridge(link("target", unfit=unfit)) as bridge:
            wait_until(lambda: health(bridge).forwarded == 2)
            wait_until(lambda: health(bridge).dropped if unfit == "drop" else health(bridge).aside)
            if protocol == "5":  # MQTT 3.1.1 has no reason codes
                wait_for_error(bridge, server.causes["oversized"])
        assert local.bodies() == ([] if unfit == "drop" else [bytes(server.oversized)])
        with Bridge(link("source")):
            assert receive(local, b"2") == [b"1", b"2"]


def test_a_new_bridge_drains_a_full_session(server, local, link):
    with server.configured("max_queued_messages 3"):
        create_subscription(link("source"))
        publish(server, b"1", b"2", b"3", b"confirmed, but discarded by Mosquitto")
        with Bridge(link("source")):
            assert receive(local, b"3") == [b"1", b"2", b"3"]
            publish(server, b"after")
            assert receive(local, b"after") == [b"after"]


@pytest.mark.sample(1)
def test_bridges_that_have_gone_leave_only_the_session_of_the_source(server, local, link, protocol):
    url = f"{server.url.replace(HOST, '127.0.0.1')}?protocol={protocol}"
    with local.where.listen() as listening:
        for side in ["source", "target"] * 3:
            create_subscription(link(side))
        local.publish(b"job")
        with closing(MqttPeer(server.mosquitto)) as peer:
            peer.subscribe("q")
            kill_bridge_when(lambda: peer.messages, listening.url, "q", url, "")
            local.take()
            kill_bridge_when(local.count, url, "q", listening.url, "", "--name", "source")
        wait_until(lambda: server.usage({}) == {"sessions": 1})
