"""The outbox, the bridge and replay agree on the outcome of a delayed message."""

import asyncio
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from minibroker import Broker
from minibroker.admin.replay_target import Targets
from minibroker.wire.properties import Properties
from minibroker_client import Connection, aio
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.exceptions import AccessRefused
from minibroker_client.outbox.outcomes import Outcomes

from ...admin.test_replayed_messages import topology
from ...cli.traces import exchange as declared_exchange
from ...cli.traces import published
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until

HOUR = 3_600_000


@pytest.fixture(autouse=True)
def after_an_outage(monkeypatch):
    """Make an outbox keep every unroutable event."""
    monkeypatch.setattr(Outcomes, "has_waited", lambda *_: True)


def through_outbox(url, exchange, headers, directory):
    """Send one message with the key `nowhere`, and return whether it was reported as unroutable."""
    with Connection(url, transport_options={"buffer": {"directory": directory}}) as connection:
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


@pytest.fixture
def plugin(monkeypatch):
    """Yield a server that returns delayed messages as RabbitMQ does, and forbids declarations."""
    monkeypatch.setattr("minibroker.model.channel.publishing.HELD", object())
    monkeypatch.setattr("minibroker_client.lifecycle.delayed_exchanges.RETRY_INTERVAL", 0.02)
    monkeypatch.setattr("minibroker_client.outbox.refusals.RETRY_INTERVAL", 0.02)
    with Broker() as broker, broker.listen(port=0) as server:
        channel = broker.connect().channel()
        arguments = {"x-delayed-type": "direct"}
        channel.declare_exchange("later", "x-delayed-message", arguments=arguments)
        channel.declare_exchange("plain", "direct")
        channel.declare_queue("q")
        for exchange in "later", "plain":
            channel.bind_queue("q", exchange, "bound")
        broker.add_user("guest", password="guest")
        broker.set_permissions("guest", "/", configure="", write=".*", read=".*")
        yield SimpleNamespace(broker=broker, url=server.url, channel=channel)


@contextmanager
def link_sender(url, exchange, directory):
    """Yield functions that send a message, and that list the reasons of the waiting ones."""
    source = f"file://{directory}"
    link = BridgeLink(
        name="up", source=source, queue="out", target=url, exchange=exchange, interval_max=0.02,
        bindings={"amq.topic": "#"}, lag_interval=0.01,
    )  # fmt: skip
    with Connection(source) as connection, Bridge(link) as bridge:
        wait_until(lambda: bridge.health()["up"].lag is not None)
        yield (
            lambda key, headers: connection.Producer().publish(
                1, key, exchange="amq.topic", headers=headers
            ),
            lambda: [(health := bridge.health()["up"]).last_error] * health.aside,
        )


@contextmanager
def outbox_sender(url, exchange, directory):
    with Connection(url, transport_options={"buffer": {"directory": directory}}) as connection:

        def waiting():
            with suppress(AccessRefused):
                connection.wait_for_confirms(TIMEOUT)
            return [each.reason for each in connection.buffer.refused]

        publish = connection.Producer(exchange=exchange).publish
        connection.connect()
        yield lambda key, headers: publish(1, key, mandatory=False, headers=headers), waiting


@contextmanager
def asyncio_sender(url, exchange, directory):
    options = {"buffer": {"directory": directory}}
    with asyncio.Runner() as runner:

        async def connect():
            connection = await aio.connect(url, transport_options=options)
            return connection, await connection.channel()

        def send(key, headers):
            runner.run(channel.publish(exchange, key, b"1", {"headers": headers}))

        def waiting():
            with suppress(AccessRefused):
                runner.run(connection.wait_for_confirms(timeout=TIMEOUT))
            return [each.reason for each in connection.buffer.refused]

        connection, channel = runner.run(connect())
        try:
            yield send, waiting
        finally:
            runner.run(connection.close())


@pytest.mark.integration
@pytest.mark.parametrize("exchange", ["later", "plain"])
@pytest.mark.parametrize("sender", [link_sender, outbox_sender, asyncio_sender])
def test_a_returned_message_is_held_until_the_exchange_may_be_checked(
    plugin, sender, exchange, tmp_path
):
    at_broker = plugin.broker.vhosts["/"].exchanges[exchange]

    def hold(waiting):
        wait_until(lambda: len(waiting()) == 2)
        assert f"grant the configure permission on exchange {exchange!r}" in waiting()[0]

    with sender(plugin.url, exchange, tmp_path) as (send, waiting):
        for _ in range(2):
            send("unbound", {"x-delay": HOUR})
        hold(waiting)
        send("bound", {})
        wait_until(lambda: waiting() and plugin.channel.get("q", no_ack=True))
        assert at_broker.published == 3
        plugin.channel.bind_queue("q", exchange, "unbound")
        plugin.broker.set_permissions("guest", "/", configure=".*", write=".*", read=".*")
        wait_until(lambda: not waiting())
    assert at_broker.published == (3 if exchange == "later" else 5)


@pytest.mark.integration
@pytest.mark.parametrize("sender", [link_sender, outbox_sender, asyncio_sender])
def test_a_held_message_is_not_sent_again_after_a_restart(plugin, sender, tmp_path):
    for is_first_run in True, False:
        with sender(plugin.url, "later", tmp_path) as (send, waiting):
            if is_first_run:
                send("bound", {"x-delay": HOUR})
            wait_until(waiting)
    assert plugin.broker.vhosts["/"].exchanges["later"].published == 1


def test_an_outbox_follows_its_own_bindings_to_a_delayed_exchange(plugin, tmp_path):
    plugin.broker.set_permissions("guest", "/", configure=".*", write=".*", read=".*")
    with Connection(
        plugin.url, transport_options={"buffer": {"directory": tmp_path}}
    ) as connection:
        channel, arguments = connection.channel(), {"x-delayed-type": "direct"}
        channel.declare_exchange("later", "x-delayed-message", durable=False, arguments=arguments)
        for name in "front", "elsewhere":
            channel.declare_exchange(name, "fanout")
        channel.bind_exchange("later", "front")
        for name in "front", "elsewhere":
            connection.Producer().publish(1, exchange=name, headers={"x-delay": HOUR})
        connection.wait_for_confirms(TIMEOUT)
        assert [each.exchange for each in connection.buffer.refused] == ["elsewhere"]
