"""Lint rules for published messages that reached no consumer."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

from minibroker.clock import ManualClock
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.testing import TestBroker

    Found = Callable[..., list[str]]

PERSISTENT = Properties(delivery_mode=2)
BY = "channel 1 of connection 1"


def read(channel: Channel, queue: str) -> None:
    got = channel.get(queue, no_ack=True)
    assert got is not None


class TestUnreadQueue:
    def test_unread_queue_with_messages_is_reported(self, channel: Channel, found: Found) -> None:
        channel.declare_queue("q")
        assert found("unread-queue") == []
        channel.publish("", "q", b"")
        channel.publish("", "q", b"")
        assert found("unread-queue") == [
            "unread-queue: queue 'q' has 2 messages, but no client has read from it"
        ]

    def test_one_get_or_delivery_counts_as_read(self, channel: Channel, found: Found) -> None:
        for name in ("got", "consumed"):
            channel.declare_queue(name)
            channel.publish("", name, b"")
            channel.publish("", name, b"")
        read(channel, "got")
        channel.qos(1)
        channel.consume("consumed")
        assert found("unread-queue") == []

    def test_messages_waiting_to_expire_into_a_dlx_are_exempt(
        self, channel: Channel, found: Found
    ) -> None:
        back = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
        channel.declare_queue("jobs.wait", arguments={"x-message-ttl": 60_000, **back})
        channel.publish("", "jobs.wait", b"")
        channel.declare_queue("jobs.later", arguments=back)
        channel.publish("", "jobs.later", b"", Properties(expiration="60000"))
        assert found("unread-queue") == []
        channel.publish("", "jobs.later", b"for ever")
        channel.declare_queue("short-lived", arguments={"x-message-ttl": 60_000})
        channel.publish("", "short-lived", b"")
        names = [text.split("'")[1] for text in found("unread-queue")]
        assert names == ["jobs.later", "short-lived"]

    @pytest.mark.parametrize(
        "inspect",
        [
            lambda broker: broker.assert_queue("q", ready=1),
            lambda broker: broker.messages("q"),
            lambda broker: broker.unacked("q"),
        ],
    )
    def test_queue_inspected_by_the_test_is_exempt(
        self, broker: TestBroker, channel: Channel, found: Found, inspect: Callable[..., object]
    ) -> None:
        channel.declare_queue("q")
        channel.publish("", "q", b"")
        assert found("unread-queue") != []
        inspect(broker)
        assert found("unread-queue") == []

    def test_parked_dead_letters_are_exempt(self, channel: Channel, found: Found) -> None:
        channel.declare_queue("dead")
        channel.declare_queue(
            "q",
            arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"},
        )
        channel.publish("", "q", b"")
        got = channel.get("q")
        assert got is not None
        channel.reject(got.entry.tag, requeue=False)
        assert found() == [
            "leaked-connection: connection 1 is still open, with 1 channel and 0 consumers"
        ]

    @pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
    def test_released_delayed_message_counts_as_unread_in_any_queue_type(
        self, broker: TestBroker, channel: Channel, found: Found, kind: str
    ) -> None:
        channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
        channel.declare_exchange("d", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        channel.bind_queue("q", "d")
        channel.publish("d", "", b"", Properties(headers={"x-delay": 5}))
        assert found("unread-queue") == []
        assert isinstance(broker.clock, ManualClock)
        broker.clock.advance(1)
        assert found("unread-queue") == [
            "unread-queue: queue 'q' has 1 message, but no client has read from it"
        ]


class TestUnroutablePublish:
    @pytest.mark.parametrize("mandatory", [False, True])
    def test_unroutable_message_is_reported_unless_it_was_returned(
        self, channel: Channel, found: Found, mandatory: bool
    ) -> None:
        channel.declare_queue("jobs")
        channel.declare_exchange("x", "direct")
        channel.bind_queue("jobs", "x", "a")
        channel.publish("", "jbos", b"", mandatory=mandatory)
        channel.publish("x", "b", b"", mandatory=mandatory)
        channel.publish("x", "b", b"", mandatory=mandatory)
        expected = [
            "unroutable-publish: 1 message was published to the default exchange with "
            f"routing key 'jbos' by {BY}, but no queue received it: there is no queue 'jbos'; "
            "did you mean 'jobs'?",
            "unroutable-publish: 2 messages were published to exchange 'x' with routing key "
            f"'b' by {BY}, but no queue received them: routing key 'b' is not 'a'",
        ]
        assert found("unroutable-publish") == ([] if mandatory else expected)

    def test_late_binding_is_named(self, channel: Channel, found: Found) -> None:
        channel.declare_exchange("x", "fanout")
        channel.publish("x", "", b"")
        channel.declare_queue("q")
        channel.bind_queue("q", "x")
        (text,) = found("unroutable-publish")
        assert text.endswith(
            "no queue received it: it would now be routed to 'q', so the binding was created "
            "too late"
        )

    def test_deleted_exchange_is_named(self, channel: Channel, found: Found) -> None:
        channel.declare_exchange("x", "fanout")
        channel.publish("x", "", b"")
        channel.delete_exchange("x")
        (text,) = found("unroutable-publish")
        assert text.endswith("no queue received it: the exchange has since been deleted")

    def test_only_three_unmatched_bindings_are_explained(
        self, channel: Channel, found: Found
    ) -> None:
        channel.declare_queue("q")
        channel.declare_exchange("x", "direct")
        for number in range(5):
            channel.bind_queue("q", "x", f"k{number}")
        channel.publish("x", "k", b"")
        (text,) = found("unroutable-publish")
        assert text.endswith("; routing key 'k' is not 'k2'; and 2 more bindings")

    def test_binding_to_a_dead_end_exchange_is_explained(
        self, channel: Channel, found: Found
    ) -> None:
        channel.declare_exchange("x", "fanout")
        channel.declare_exchange("y", "direct")
        channel.declare_queue("q")
        channel.bind_exchange("y", "x")
        channel.bind_queue("q", "y", "a")
        channel.publish("x", "b", b"")
        (text,) = found("unroutable-publish")
        assert text.endswith("no queue received it: routing key 'b' is not 'a'")

    def test_delayed_or_alternate_routed_message_is_not_reported(
        self, channel: Channel, found: Found
    ) -> None:
        channel.declare_queue("q")
        channel.declare_exchange("ae", "fanout")
        channel.declare_exchange("x", "direct", arguments={"alternate-exchange": "ae"})
        channel.declare_exchange("d", "x-delayed-message", arguments={"x-delayed-type": "direct"})
        channel.bind_queue("q", "ae")
        channel.publish("x", "", b"")
        channel.publish("d", "", b"", Properties(headers={"x-delay": 5}))
        assert found("unroutable-publish") == found("unbound-exchange") == []

    def test_ten_routing_keys_are_explained_and_the_rest_counted(
        self, channel: Channel, found: Found
    ) -> None:
        for number in range(12):
            channel.publish("", f"k{number}", b"")
        channel.publish("", "k11", b"")
        texts = found("unroutable-publish")
        assert len(texts) == 11
        assert texts[-1] == (
            "unroutable-publish: 3 more messages to the default exchange reached no queue, with 2 "
            "other routing keys"
        )

    def test_unbound_alternate_exchange_is_explained(self, channel: Channel, found: Found) -> None:
        channel.declare_exchange("x", "fanout", arguments={"alternate-exchange": "ae"})
        channel.declare_exchange("ae", "fanout")
        channel.publish("x", "", b"")
        (text,) = found("unroutable-publish")
        assert text.endswith(
            "no queue received it: exchange 'x': the exchange has no bindings; exchange "
            "'ae': the exchange has no bindings"
        )
        assert found("unbound-exchange") == []

    @pytest.mark.parametrize("mandatory", [False, True])
    def test_delayed_message_that_is_unroutable_on_release_is_reported(
        self, broker: TestBroker, channel: Channel, found: Found, mandatory: bool
    ) -> None:
        channel.declare_queue("q")
        channel.declare_exchange("d", "x-delayed-message", arguments={"x-delayed-type": "direct"})
        channel.bind_queue("q", "d", "a")
        delayed = Properties(headers={"x-delay": 5})
        channel.publish("d", "b", b"", delayed, mandatory=mandatory)
        assert found("unroutable-publish") == []
        assert isinstance(broker.clock, ManualClock)
        broker.clock.advance("5ms")
        (text,) = found("unroutable-publish")
        assert text.endswith("no queue received it: routing key 'b' is not 'a'")
        channel.bind_queue("q", "d", "b")
        (text,) = found("unroutable-publish")
        assert text.endswith("it would now be routed to 'q', so the binding was created too late")

    def test_direct_reply_is_never_reported(self, channel: Channel, found: Found) -> None:
        channel.declare_queue("asked")
        channel.consume("amq.rabbitmq.reply-to", no_ack=True)
        channel.publish("", "asked", b"", Properties(reply_to="amq.rabbitmq.reply-to"))
        got = channel.get("asked", no_ack=True)
        assert got is not None
        address = got.entry.message.properties.reply_to
        assert address is not None
        other = channel.connection.channel()
        other.publish("", address, b"")
        channel.close()
        other.publish("", address, b"")
        assert found("unroutable-publish") == []


class TestUnboundExchange:
    def test_reported_once_per_exchange(self, channel: Channel, found: Found) -> None:
        channel.declare_exchange("events", "topic")
        assert found("unbound-exchange") == []
        channel.publish("events", "a", b"")
        channel.publish("events", "b", b"")
        assert found("unbound-exchange") == [
            "unbound-exchange: 2 messages were published to exchange 'events', which has no "
            "bindings"
        ]
        assert found("unroutable-publish") == []

    def test_exchange_whose_queues_were_deleted_is_not_reported(
        self, channel: Channel, found: Found
    ) -> None:
        channel.declare_exchange("events", "fanout")
        channel.declare_queue("q")
        channel.bind_queue("q", "events")
        channel.publish("events", "", b"")
        channel.delete_queue("q")
        assert found("unbound-exchange") == []


@pytest.mark.parametrize("confirms", [False, True])
def test_overflow_rejection_is_reported_unless_confirms_are_enabled(
    channel: Channel, found: Found, confirms: bool
) -> None:
    channel.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    if confirms:
        channel.confirm_select()
    for _ in range(3):
        channel.publish("", "q", b"")
    expected = [
        "refused-without-confirms: queue 'q' was full and rejected 2 messages; the publisher "
        "was not notified, because confirms are not enabled"
    ]
    assert found("refused-without-confirms") == ([] if confirms else expected)


@pytest.mark.parametrize("mode", ["plain", "confirms", "transaction"])
def test_unconfirmed_persistent_message_is_reported_when_enabled(
    channel: Channel, found: Found, mode: str
) -> None:
    channel.declare_queue("q", durable=True)
    if mode == "confirms":
        channel.confirm_select()
    if mode == "transaction":
        channel.tx_select()
    channel.publish("", "q", b"", PERSISTENT)
    if mode == "transaction":
        channel.tx_commit()
    expected = [
        f"unconfirmed-publish: {BY} published 1 persistent message to durable queues without "
        "confirms, so it cannot detect lost messages"
    ]
    assert found("unconfirmed-publish") == (expected if mode == "plain" else [])
    assert not [text for text in found() if text.startswith("unconfirmed-publish")]


def test_transient_message_in_a_durable_classic_queue_is_reported_when_enabled(
    channel: Channel, found: Found, broker: TestBroker
) -> None:
    channel.declare_queue("q", durable=True)
    channel.declare_queue("quorum", durable=True, arguments={"x-queue-type": "quorum"})
    channel.declare_queue("passing", exclusive=True)
    for name in ("q", "quorum", "passing"):
        channel.publish("", name, b"")
    channel.publish("", "q", b"", PERSISTENT)
    assert found("transient-in-durable") == [
        "transient-in-durable: durable queue 'q' received 1 transient message; without "
        "delivery_mode=2, a message does not survive a broker restart"
    ]
