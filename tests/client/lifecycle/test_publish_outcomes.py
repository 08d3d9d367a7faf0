"""The outbox, the bridge and replay agree on the outcome of a delayed message."""

import pytest

from minibroker import Broker
from minibroker.admin.replay_target import Targets
from minibroker.wire.properties import Properties
from minibroker_client import Connection
from minibroker_client.bridge import Bridge, BridgeLink

from ...admin.test_replayed_messages import topology
from ...cli.traces import exchange as declared_exchange
from ...cli.traces import published
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until

HOUR = 3_600_000


def through_outbox(url, exchange, headers, directory):
    """Send one message with the key `nowhere`, and return whether it was reported as unroutable."""
    with Connection(url, transport_options={"buffer": {"directory": directory}}) as connection:
        if exchange == "plain":
            connection.channel().declare_exchange(exchange, "direct")
        connection.Producer(exchange=exchange).publish(
            1, "nowhere", mandatory=False, headers=headers
        )
        connection.wait_for_confirms(TIMEOUT)
        return bool(connection.buffer.refused)


def through_bridge(url, exchange, headers, _directory):
    with Broker() as source, Connection(source) as connection:
        connection.SimpleQueue("nowhere").put(1, headers=headers)
        link = BridgeLink(name="up", source=source, queue="nowhere", target=url, exchange=exchange)
        with Bridge(link) as bridge:
            wait_until(lambda: (health := bridge.health()["up"]).forwarded or health.errors)
            error = bridge.health()["up"].last_error
    assert error is None or "unroutable" in error
    return error is not None


def through_replay(url, exchange, headers, _directory):
    properties = Properties(headers=headers)
    message = published(exchange, "nowhere", properties=properties, mandatory=True)
    with Targets(url) as targets:
        if exchange == "plain":
            targets.declare(topology(declared_exchange(exchange, "direct")))
        targets.publish(message)
        targets.wait_for_confirms()
        return bool(targets.counts.returned)


SENDERS = through_outbox, through_bridge, through_replay
ROUTES = [
    ("RabbitMQ", "later", HOUR, False),
    ("RabbitMQ", "later", str(HOUR), False),
    ("RabbitMQ", "later", -HOUR, True),  # as a consumer receives a message that was delayed
    ("RabbitMQ", "later", 0, True),
    ("RabbitMQ", "", HOUR, True),
    ("RabbitMQ", "plain", HOUR, True),
    ("MiniBroker", "amq.direct", HOUR, True),
]


# One table, so that the sample omits no pair: each sender finds the exchange's type in its own way.
@pytest.mark.parametrize(
    ("send", "target", "exchange", "delay", "is_unroutable"),
    [(send, *route) for send in SENDERS for route in ROUTES],
)
def test_a_delayed_message_is_unroutable_only_if_no_exchange_holds_it(
    send, target, exchange, delay, is_unroutable, tmp_path, monkeypatch
):
    if target == "RabbitMQ":  # its plugin also returns the messages that it holds
        monkeypatch.setattr("minibroker.model.channel.publishing.HELD", object())
    with Broker() as broker, broker.listen(port=0) as server:
        channel = broker.connect().channel()
        channel.declare_exchange(
            "later", "x-delayed-message", arguments={"x-delayed-type": "topic"}
        )
        channel.declare_exchange("plain", "direct")
        url = server.url if target == "RabbitMQ" else server.native_url
        assert send(url, exchange, {"x-delay": delay}, tmp_path) == is_unroutable


@pytest.mark.integration
@pytest.mark.parametrize("exchange", ["amq.direct", "amq.topic"])
def test_a_bridge_recognizes_an_ordinary_exchange_of_a_real_server(exchange):
    assert through_bridge(shared_server("rabbitmq").url, exchange, {"x-delay": HOUR}, None)


def test_a_bridge_that_may_not_check_the_exchange_warns_and_forwards_once(monkeypatch, caplog):
    monkeypatch.setattr("minibroker.model.channel.publishing.HELD", object())
    with Broker() as broker, broker.listen(port=0) as server:
        arguments = {"x-delayed-type": "topic"}
        broker.connect().channel().declare_exchange(
            "later", "x-delayed-message", arguments=arguments
        )
        broker.add_user("guest", password="guest")
        broker.set_permissions("guest", "/", configure="", write=".*", read="")
        assert not through_bridge(server.url, "later", {"x-delay": HOUR}, None)
    assert caplog.text.count("without the configure permission") == 1
