"""Requests that are accepted but have no effect, and features that are not supported."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.model.arguments import KINDS
from minibroker.model.arguments.table import QUEUE_ARGUMENTS
from minibroker.model.method_table import METHODS
from minibroker.model.profile import get_profile
from minibroker.server.amqp.channel import HANDLERS
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.amqp.spec import LAYOUTS

from ...support.raw_client import Received
from ..pair import Client, publish_frames, raw_method

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker.wire.amqp.spec import MethodRecord
    from minibroker.wire.fields import FieldValue, Table

STREAM: Table = {"x-queue-type": "stream"}


@pytest.fixture
def client_4_2(make_broker: Callable[..., Broker]) -> Client:
    """Return a client with channel 1 open. The RabbitMQ 4.2 profile supports these arguments."""
    return Client(make_broker(profile="rabbitmq-4.2")).open(1)


def bodies(received: list[Received]) -> list[bytes]:
    """Return the bodies of the deliveries."""
    return [each.body for each in received if isinstance(each.method, spec.BasicDeliver)]


# -- Handshake


def test_any_locale_is_accepted(broker: Broker) -> None:
    client = Client(broker)
    client.greet()
    client.ask(0, client.start_ok()._replace(locale="tlh"), spec.ConnectionTune)


def test_obsolete_fields_of_connection_open_are_ignored(broker: Broker) -> None:
    client = Client(broker)
    client.login()
    client.send(0, spec.ConnectionTuneOk(2047, 131_072, 0))
    capabilities, insist = b"\x04none", b"\x01"
    received = client.feed(raw_method(0, 10, 40, b"\x01/" + capabilities + insist))
    assert received == [Received(0, spec.ConnectionOpenOk())]


def test_a_client_may_use_capabilities_it_did_not_announce(broker: Broker) -> None:
    client = Client(broker, capabilities=()).open(1)
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    client.declare(1, "q", arguments=full)
    client.ask(1, spec.ExchangeDeclare("x", "fanout"), spec.ExchangeDeclareOk)
    client.ask(1, spec.ExchangeBind("amq.fanout", "x"), spec.ExchangeBindOk)
    client.ask(1, spec.BasicConsume("q", arguments={"x-priority": 5}), spec.BasicConsumeOk)
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    received = client.feed(
        publish_frames(1, b"m", key="nowhere") + publish_frames(1, b"m", key="q")
    )
    assert received == [
        Received(1, spec.BasicAck(1)),
        Received(1, spec.BasicNack(2, multiple=False, requeue=False)),
    ]


# -- Arguments


V4_2 = get_profile("rabbitmq-4.2")
VALUES: dict[str, FieldValue] = {
    "x-consumer-disconnected-timeout": 60_000,
    "x-consumer-timeout": 60_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "k",
    "x-dead-letter-strategy": "at-least-once", "x-delayed-retry-max": 9, "x-delayed-retry-min": 1,
    "x-delayed-retry-type": "all", "x-delivery-limit": 3, "x-expires": 60_000,
    "x-initial-cluster-size": 3, "x-max-age": "1D", "x-max-in-memory-bytes": 1,
    "x-max-in-memory-length": 1, "x-max-length": 9, "x-max-length-bytes": 1_000,
    "x-max-priority": 3, "x-message-ttl": 60_000, "x-overflow": "reject-publish",
    "x-queue-leader-locator": "balanced", "x-queue-master-locator": "min-masters",
    "x-queue-mode": "lazy", "x-queue-version": 2, "x-quorum-initial-group-size": 3,
    "x-single-active-consumer": True, "x-stream-filter-size-bytes": 32,
    "x-stream-max-segment-size-bytes": 1_000,
}  # fmt: skip
ACCEPTED = [
    (kind, key)
    for kind in KINDS
    for key, each in QUEUE_ARGUMENTS.items()
    if key not in {"x-queue-type", "x-name-prefix"}
    and (
        each.is_supported_by(kind, V4_2)
        or not any(each.is_supported_by(one, V4_2) for one in KINDS)
    )
]


@pytest.mark.sample(6)
@pytest.mark.parametrize(("kind", "key"), ACCEPTED)
def test_every_queue_argument_is_accepted_and_the_queue_works(
    client_4_2: Client, kind: str, key: str
) -> None:
    needed: Table = {"x-dead-letter-exchange": ""} if key == "x-dead-letter-routing-key" else {}
    arguments: Table = {"x-queue-type": kind, key: VALUES[key], **needed}
    for _ in range(2):
        client_4_2.declare(1, "q", arguments=arguments)
    client_4_2.ask(1, spec.BasicQos(0, 5), spec.BasicQosOk)
    client_4_2.send(1, spec.BasicConsume("q", "t"))
    assert bodies(client_4_2.publish(1, b"m", key="q")) == [b"m"]
    assert client_4_2.send(1, spec.BasicAck(1)) == []


@pytest.mark.parametrize(
    ("key", "value"),
    [("x-cancel-on-ha-failover", True), ("x-priority", 5), ("x-mine", [1, {"a": None}])],
)
@pytest.mark.semantics(139)
def test_these_consumer_arguments_are_accepted_on_a_classic_queue(
    client: Client, key: str, value: FieldValue
) -> None:
    client.declare(1, "q")
    client.feed(publish_frames(1, b"m", key="q") * 3)
    received = client.send(1, spec.BasicConsume("q", "t", arguments={key: value}))
    assert bodies(received) == [b"m"] * 3


@pytest.mark.semantics(139)
def test_the_x_credit_consumer_argument_has_no_effect(client_4_2: Client) -> None:
    client_4_2.declare(1, "q")
    client_4_2.feed(publish_frames(1, b"m", key="q") * 3)
    arguments: Table = {"x-credit": {"credit": 1, "drain": False}}
    assert (
        bodies(client_4_2.send(1, spec.BasicConsume("q", "t", arguments=arguments))) == [b"m"] * 3
    )


@pytest.mark.parametrize("key", ["x-stream-filter", "x-stream-match-unfiltered"])
def test_filters_of_another_queue_type_are_rejected(client_4_2: Client, key: str) -> None:
    client_4_2.declare(1, "q")
    consume = spec.BasicConsume("q", "t", arguments={key: True})
    close = client_4_2.ask(1, consume, spec.ChannelClose)
    assert close.reply_code == 406
    assert f"invalid arg '{key}' for queue 'q'" in close.reply_text


# -- Flags


@pytest.mark.semantics(83)
def test_no_local_has_no_effect(client: Client) -> None:
    client.declare(1, "q")
    client.ask(1, spec.BasicConsume("q", "t", no_local=True), spec.BasicConsumeOk)
    assert bodies(client.publish(1, b"mine", key="q")) == [b"mine"]


@pytest.mark.semantics(133)
def test_errors_are_reported_despite_nowait(client: Client) -> None:
    received = client.send(1, spec.QueueBind("nowhere", "amq.fanout", nowait=True))
    text = "NOT_FOUND - no queue 'nowhere' in vhost '/'"
    assert received == [Received(1, spec.ChannelClose(404, text, *LAYOUTS[spec.QueueBind][:2]))]


# -- Unsupported methods


UNSUPPORTED = [
    (60, 200),  # basic.credit, used by the AMQP 1.0 plugin up to RabbitMQ 3.13
    (70, 10),  # file.qos
    (80, 10),  # stream.qos
    (100, 10),  # dtx.select
    (110, 10),  # tunnel.request
]


@pytest.mark.parametrize(("class_id", "method_id"), UNSUPPORTED)
@pytest.mark.semantics(136)
def test_methods_of_other_specifications_are_invalid_commands(
    client: Client, class_id: int, method_id: int
) -> None:
    (received,) = client.feed(raw_method(1, class_id, method_id, b"\0\0"))
    assert isinstance(received.method, spec.ConnectionClose)
    assert (received.method.reply_code, *received.method[2:]) == (503, class_id, method_id)


SETTLING = {spec.BasicAck, spec.BasicNack, spec.BasicReject}
CLIENT_METHODS = {*METHODS, *HANDLERS, *SETTLING, spec.BasicPublish, spec.ChannelOpen}


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    "record",
    [each for each in LAYOUTS if each not in CLIENT_METHODS],
    ids=lambda each: each.__name__,
)
@pytest.mark.semantics(136)
def test_server_replies_are_invalid_commands(client: Client, record: type[MethodRecord]) -> None:
    text = "COMMAND_INVALID - unimplemented method"
    received = client.feed(method_frame(1, record()))
    assert received == [Received(0, spec.ConnectionClose(503, text, *LAYOUTS[record][:2]))]


@pytest.mark.parametrize("name", ["x-random", "x-modulus-hash", "x-recent-history", "x-jms-topic"])
@pytest.mark.parametrize(("profile", "code"), [("rabbitmq-3.10", 503), ("rabbitmq-4.2", 406)])
@pytest.mark.semantics(42)
def test_exchange_types_of_other_plugins_are_unknown(
    make_broker: Callable[..., Broker], name: str, profile: str, code: int
) -> None:
    client = Client(make_broker(profile=profile)).open(1)
    (received,) = client.send(1, spec.ExchangeDeclare("x", name))
    assert isinstance(received.method, spec.ConnectionClose | spec.ChannelClose)
    assert received.method.reply_code == code
    assert f"exchange type '{name}'" in received.method.reply_text


@pytest.mark.semantics(27)
def test_the_trace_exchange_receives_nothing(client: Client) -> None:
    client.declare(1, "seen")
    client.ask(1, spec.QueueBind("seen", "amq.rabbitmq.trace", "#"), spec.QueueBindOk)
    client.declare(1, "q")
    client.publish(1, b"m", key="q")
    client.send(1, spec.BasicGet("q", no_ack=True))
    assert client.send(1, spec.BasicGet("seen")) == [Received(1, spec.BasicGetEmpty())]
