"""Publishing and consuming over AMQP 1.0: addresses, outcomes, credit."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.model.queues import Entry
from minibroker.wire.amqp1.frames import frame
from minibroker.wire.amqp1.records import (
    Accepted,
    Attach,
    Close,
    Coordinator,
    Detach,
    Disposition,
    End,
    Error,
    Flow,
    MessageProperties,
    Modified,
    Rejected,
    Released,
    Source,
    Target,
    Transfer,
    record_of,
)
from minibroker.wire.amqp1.sections import ANNOTATIONS, read, section
from minibroker.wire.amqp1.values import Array, Described, Symbol
from minibroker.wire.typed_values import Long

from ...support.unchecked import unchecked
from .amqp1_pair import Client, condition

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.model.channel import Channel
    from minibroker.wire.amqp1.records import Record

TEMPORARY = Array([Symbol("temporary-queue")])
VOLATILE = Array([Symbol("rabbitmq:volatile-queue")])


def outcome(client: Client) -> type[Record]:
    """Return the outcome type of the last published message."""
    return type(record_of(client.expect(Disposition).state))


# -- Addresses


@pytest.mark.parametrize(
    ("address", "to", "key"),
    [
        ("/queues/a%20%2F", None, "a /"),
        ("/exchanges/amq.direct/k%2F1", None, "k/1"),
        ("/exchanges/amq.fanout", None, ""),
        (None, "/exchanges/amq.direct/k%2F1", "k/1"),
        (None, "/queues/a%20%2F", "a /"),
    ],
)
def test_the_address_determines_the_target(
    client: Client, channel: Channel, address: str | None, to: str | None, key: str
) -> None:
    channel.declare_queue("a /", durable=True)
    channel.bind_queue("a /", "amq.direct", "k/1")
    channel.bind_queue("a /", "amq.fanout")
    client.sender(address)
    client.publish(b"1", before=MessageProperties(to=to).encoded())
    assert outcome(client) is Accepted
    got = channel.get("a /")
    assert got is not None
    assert (got.entry.message.routing_key, got.entry.message.body) == (key, b"1")


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("/queues/none", "amqp:not-found"),
        ("/exchanges/none", "amqp:not-found"),
        ("/exchanges/none/key", "amqp:not-found"),
        ("/exchanges/", "amqp:invalid-field"),
        ("/queues/", "amqp:invalid-field"),
        ("/queues/a/b", "amqp:invalid-field"),
        ("q", "amqp:invalid-field"),
        ("/queues/%FF", "amqp:invalid-field"),
        ("/queues/a b", "amqp:invalid-field"),
        ("/queues/100%", "amqp:invalid-field"),
        ("/exchanges/amq.topic/a.#", "amqp:invalid-field"),
        ("/exchanges/amq.topic/é", "amqp:invalid-field"),
    ],
)
def test_a_link_with_a_bad_address_is_rejected_without_ending_the_session(
    client: Client, channel: Channel, address: str, expected: str
) -> None:
    assert client.sender(address, handle=5).target is None
    ended = client.expect(Detach)
    assert (ended.handle, ended.closed, condition(ended.error)) == (5, True, expected)
    client.send_records(Detach(5, closed=True))
    client.sender("/queues/q", handle=5)
    client.publish(b"1", handle=5)
    assert outcome(client) is Accepted


@pytest.mark.parametrize(
    ("to", "expected"),
    [
        (None, "amqp:precondition-failed"),
        ("q", "amqp:precondition-failed"),
        ("/queues/none/", "amqp:precondition-failed"),
        ("/exchanges/none", "amqp:not-found"),
    ],
)
def test_a_message_with_an_unusable_to_address_is_rejected(
    client: Client, channel: Channel, to: str | None, expected: str
) -> None:
    client.sender(None)
    encoded = MessageProperties(to=to).encoded()
    client.publish(b"1", before=encoded)
    state = record_of(client.expect(Disposition).state)
    assert isinstance(state, Rejected)
    assert condition(state.error) == expected
    client.publish(b"2", before=MessageProperties(to="/queues/q").encoded())
    assert outcome(client) is Accepted
    number = client.publish(
        b"3", before=encoded, settled=True
    )  # pre-settled, so no outcome is sent
    error = record_of(client.expect(Detach).error)
    assert isinstance(error, Error)
    assert (error.condition, error.info) == (expected, {"delivery-tag": b"%d" % number})


def test_a_publisher_link_is_detached_when_its_queue_is_deleted(
    client: Client, channel: Channel
) -> None:
    channel.declare_queue("other")
    client.sender("/queues/q")
    client.sender("/queues/other", handle=1)
    client.sender("/exchanges/amq.direct/q", handle=2)
    client.received.clear()
    channel.delete_queue("q")
    client.read()
    (received,) = (each.record for each in client.received if isinstance(each.record, Detach))
    assert (received.handle, received.closed, condition(received.error)) == (
        0,
        True,
        "amqp:resource-deleted",
    )
    client.publish(b"1", handle=1)
    assert outcome(client) is Accepted


def test_a_publisher_link_is_detached_at_the_first_message_for_a_deleted_exchange(
    client: Client, channel: Channel
) -> None:
    channel.declare_exchange("e", "fanout")
    client.sender("/exchanges/e")
    channel.delete_exchange("e")
    client.publish(b"1")
    assert outcome(client) is Released
    assert condition(client.expect(Detach).error) == "amqp:not-found"


def test_unsupported_features_are_rejected(client: Client, channel: Channel) -> None:
    client.send_records(Attach("t", 0, role=False, source=Source(), target=Coordinator()))
    assert condition(client.expect(Detach).error) == "amqp:not-implemented"
    client.sender("/queues/q", handle=1, unsettled={b"1": None})
    assert condition(client.expect(Detach).error) == "amqp:not-implemented"
    client.receiver("/queues/q", 2, 0, rcv_settle_mode=1)
    assert condition(client.expect(Detach).error) == "amqp:not-implemented"


def test_a_link_rejected_for_its_outcomes_leaves_no_consumer(
    client: Client, channel: Channel
) -> None:
    client.receiver(None, credit=0, source=Source("/queues/q", outcomes=Symbol("other")))
    assert condition(client.expect(Detach).error) == "amqp:not-implemented"
    assert channel.declare_queue("q", passive=True).consumer_count == 0
    client.send_records(Detach(1, closed=True))
    assert client.receiver("/queues/q").source is not None


# -- Publishing


def test_an_unroutable_message_is_released(client: Client) -> None:
    client.sender("/exchanges/amq.direct/nobody")
    client.publish(b"1")
    assert outcome(client) is Released


def test_a_message_for_a_full_queue_is_rejected(client: Client, channel: Channel) -> None:
    channel.declare_queue(
        "full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"}
    )
    client.sender("/queues/full")
    client.publish(b"1")
    assert outcome(client) is Accepted
    client.publish(b"2")
    assert outcome(client) is Rejected


def test_outcomes_are_batched(client: Client, channel: Channel) -> None:
    client.sender("/queues/q")
    client.server.take = list  # type: ignore[method-assign]  # delays the flush
    for _ in range(5):
        client.publish(b"1")
    del client.server.take
    client.read()
    received = client.expect(Disposition)
    assert (received.first, received.last) == (0, 4)


def test_a_presettled_message_gets_no_disposition(client: Client, channel: Channel) -> None:
    client.sender("/queues/q")
    client.received.clear()
    client.publish(b"1", settled=True)
    assert not [each for each in client.received if isinstance(each.record, Disposition)]
    assert channel.get("q") is not None


def test_a_message_may_span_several_transfers(client: Client, channel: Channel) -> None:
    client.sender("/queues/q")
    whole = b"\x00\x53\x75\xa0\x05hello"
    for at, byte in enumerate(whole):
        more = at + 1 < len(whole)
        record = Transfer(0, 0 if not at else None, b"t", 0, more=more)
        client.send(frame(0, record.encoded() + bytes((byte,))))
    assert outcome(client) is Accepted
    got = channel.get("q")
    assert got is not None
    assert got.entry.message.body == b"hello"


@pytest.mark.integration
def test_credit_is_renewed(client: Client, channel: Channel) -> None:
    client.sender("/queues/q")
    assert client.expect(Flow).link_credit == 1000
    for _ in range(500):
        client.publish(b"1", settled=True)
    received = client.expect(Flow)
    assert (received.delivery_count, received.link_credit) == (500, 1000)


# -- Consuming


def test_nothing_is_delivered_without_credit(client: Client, channel: Channel) -> None:
    for number in range(5):
        channel.publish("", "q", b"%d" % number)
    client.receiver("/queues/q", credit=0)
    client.received.clear()
    client.grant(2)
    assert len(client.bodies()) == 2
    client.settle(0, Accepted())
    assert not client.bodies()  # an ack does not restore credit
    client.grant(2, count=2)
    assert len(client.bodies()) == 2


def test_draining_ends_with_the_credit_used_up(client: Client, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    client.receiver("/queues/q", credit=0)
    client.grant(10, drain=True)
    received = client.expect(Flow)
    assert (received.delivery_count, received.link_credit, received.drain) == (10, 0, True)
    client.received.clear()
    channel.publish("", "q", b"2")
    client.read()
    assert not client.bodies()


@pytest.mark.parametrize("kind", ["classic", "quorum"])
@pytest.mark.parametrize(
    ("state", "where"),
    [
        (Accepted(), None),
        (Rejected(), "dead"),
        (Released(), "jobs"),
        (Modified(delivery_failed=True), "jobs"),
        (Modified(undeliverable_here=True), "dead"),
    ],
)
def test_the_outcome_determines_how_a_delivery_is_settled(
    client: Client, channel: Channel, kind: str, state: Record, where: str | None
) -> None:
    letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("jobs", durable=True, arguments={"x-queue-type": kind, **letters})
    channel.declare_queue("dead", durable=True)
    channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs", credit=1)
    assert len(client.bodies()) == 1
    client.settle(0, state)
    found = {name for name in ("jobs", "dead") if channel.get(name)}
    assert found == ({where} if where else set())


def test_an_invalid_outcome_ends_the_session(client: Client, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    client.receiver("/queues/q")
    client.send_records(Disposition(role=True, first=0, settled=True))
    assert condition(client.expect(End).error) == "amqp:invalid-field"
    assert channel.get("q") is not None


def test_a_presettled_delivery_is_removed_from_the_queue(client: Client, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    client.receiver("/queues/q", snd_settle_mode=1)
    assert len(client.bodies()) == 1
    client.send_records(Detach(1, closed=True))
    assert channel.get("q") is None


def test_a_detached_link_requeues_its_unsettled_messages(client: Client, channel: Channel) -> None:
    for number in range(3):
        channel.publish("", "q", b"%d" % number)
    client.receiver("/queues/q", credit=2)
    client.send_records(Detach(1, closed=True))
    assert client.expect(Detach).closed
    bodies = [got.entry.message.body for _ in range(3) if (got := channel.get("q"))]
    assert bodies == [b"0", b"1", b"2"]


def test_a_consumer_link_is_detached_when_its_queue_is_deleted(
    client: Client, channel: Channel
) -> None:
    client.receiver("/queues/q")
    channel.delete_queue("q")
    client.read()
    assert condition(client.expect(Detach).error) == "amqp:resource-deleted"


def test_deliveries_wait_for_a_small_session_window(client: Client, channel: Channel) -> None:
    for _ in range(5):
        channel.publish("", "q", b"1")
    client.receiver("/queues/q", credit=0)
    client.received.clear()
    client.send_records(Flow(0, 2, 0, 1000, 1, 0, 5))
    assert len(client.bodies()) == 2
    client.send_records(Flow(2, 10, 0, 1000))
    assert len(client.bodies()) == 3


def test_a_large_message_is_split_at_the_clients_frame_size(
    broker: Broker, channel: Channel
) -> None:
    client = Client(broker).login(max_frame_size=512)
    channel.publish("", "q", bytes(3000))
    client.receiver("/queues/q")
    pieces = client.bodies()
    assert len(pieces) > 5
    assert b"".join(pieces).endswith(bytes(3000))


# -- Streams, temporary queues, replies


def test_a_stream_is_read_from_the_requested_offset(client: Client, channel: Channel) -> None:
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    for number in range(4):
        channel.publish("", "s", b"%d" % number)
    name = Symbol("rabbitmq:stream-offset-spec")
    for handle, (offset, count) in enumerate([("first", 4), (2, 2), ("next", 0)]):
        source = Source("/queues/s", filter={name: Described(name, offset)})
        answer = client.receiver(None, handle, source=source)
        found = record_of(answer.source)
        assert isinstance(found, Source)
        assert found.filter == {name: Described(name, offset)}
        assert len(client.bodies()) == count


def test_a_dynamic_source_is_a_temporary_queue(client: Client, channel: Channel) -> None:
    asked = Source(dynamic=True, capabilities=TEMPORARY)
    source = record_of(client.receiver(None, source=asked).source)
    assert isinstance(source, Source)
    client.sender(source.address)
    client.publish(b"1")
    assert len(client.bodies()) == 1
    client.send_records(Detach(1, closed=True))
    assert set(channel.vhost.queues) == {"q"}


def test_a_dynamic_target_is_a_temporary_queue(client: Client, channel: Channel) -> None:
    wanted = Target(dynamic=True, capabilities=TEMPORARY)
    client.send_records(Attach("t", 0, role=False, source=Source(), target=wanted))
    target = record_of(client.expect(Attach).target)
    assert isinstance(target, Target)
    client.receiver(target.address)
    client.publish(b"1")
    assert len(client.bodies()) == 1
    client.send_records(Detach(0, closed=True))
    assert set(channel.vhost.queues) == {"q"}


@pytest.mark.parametrize("last", [End(), Flow(handle=7)], ids=["by the client", "by the server"])
def test_a_dynamic_target_is_deleted_when_its_session_ends(
    client: Client, channel: Channel, last: Record
) -> None:
    wanted = Target(dynamic=True, capabilities=TEMPORARY)
    client.send_records(Attach("t", 0, role=False, source=Source(), target=wanted), last)
    client.expect(End)
    assert set(channel.vhost.queues) == {"q"}


@pytest.mark.parametrize(
    ("asked", "mode"),
    [
        ({}, None),
        ({"capabilities": TEMPORARY[0]}, None),
        ({"capabilities": TEMPORARY, "address": "/queues/q"}, None),
        ({"capabilities": VOLATILE}, 1),
        ({"capabilities": VOLATILE, "expiry_policy": "link-detach"}, None),
        ({"capabilities": VOLATILE, "expiry_policy": "link-detach", "durable": 1}, 1),
    ],
)
def test_a_dynamic_terminus_requires_a_supported_capability(client, asked, mode):
    client.receiver(None, source=Source(dynamic=True, **asked), credit=0, snd_settle_mode=mode)
    assert condition(client.expect(Detach).error) == "amqp:not-implemented"


def dynamic(client, capabilities, handle=1):
    """Attach a receiver to a dynamic source, and return its address."""
    asked = Source(dynamic=True, capabilities=capabilities, expiry_policy="link-detach")
    return record_of(client.receiver(None, handle, source=asked, snd_settle_mode=1).source).address


def test_another_connection_may_publish_to_a_dynamic_source(broker, client):
    other = Client(broker).login()
    other.sender(dynamic(client, TEMPORARY))
    other.publish(b"1")
    assert outcome(other) is Accepted
    client.read()
    assert len(client.bodies()) == 1


def test_a_dynamic_source_is_deleted_with_its_link_despite_other_consumers(client, channel):
    client.receiver(dynamic(client, TEMPORARY), 2)
    client.send_records(Detach(1, closed=True))
    assert set(channel.vhost.queues) == {"q"}


def test_a_rejected_dynamic_source_leaves_no_queue(broker, channel):
    broker.add_user("eve", password="secret")
    broker.set_permissions("eve", "/", configure=".*", write="", read="")
    eve = Client(broker).login(response=b"\0eve\0secret")
    eve.receiver(None, credit=0, source=Source(dynamic=True, capabilities=TEMPORARY))
    assert condition(eve.expect(Detach).error) == "amqp:unauthorized-access"
    assert set(channel.vhost.queues) == {"q"}


@pytest.mark.parametrize("last", [End(), Close()], ids=["session", "connection"])
def test_each_link_of_a_session_may_have_a_reply_address(client, channel, last):
    for address in [dynamic(client, VOLATILE, handle) for handle in (1, 2, 3)]:
        channel.publish("", address.removeprefix("/queues/"), b"1")
    client.read()
    assert len(client.bodies()) == 3
    client.send_records(Detach(2, closed=True))
    assert len(channel.vhost.replies) == 2
    client.send_records(last)
    assert not channel.vhost.replies


def test_a_direct_reply_reaches_the_requester(client: Client, channel: Channel) -> None:
    address = dynamic(client, VOLATILE)
    client.sender("/queues/q")
    client.publish(b"ask", before=MessageProperties(reply_to=address).encoded())
    got = channel.get("q")
    assert got is not None
    reply_to = got.entry.message.properties.reply_to
    assert reply_to is not None
    client.received.clear()
    channel.publish("", reply_to, b"answer", Properties(correlation_id="1"))
    client.read()
    (answer,) = client.bodies()
    assert answer.endswith(b"answer")


def test_a_0_9_1_request_can_be_answered_over_1_0(client: Client, channel: Channel) -> None:
    channel.consume("amq.rabbitmq.reply-to", no_ack=True)
    channel.publish("", "q", b"ask", Properties(reply_to="amq.rabbitmq.reply-to"))
    client.receiver("/queues/q")
    (asked,) = client.bodies()
    address = read(asked).properties.reply_to
    client.sender(address)
    client.publish(b"answer")
    assert outcome(client) is Accepted
    answer = channel.connection.delivery_queue[0]
    assert isinstance(answer, Entry)
    assert answer.message.body == b"answer"
    client.sender(f"{address}-gone", 2)
    assert condition(client.expect(Detach).error) == "amqp:not-found"


def test_many_outcomes_in_one_frame_give_no_credit(broker, client, channel):
    channel.vhost.work_batch_size, many = 3, 4  # larger batches would be deferred
    for _ in range(2 * many + 1):
        channel.publish("", "q", b"1")
    client.receiver("/queues/q", credit=0)
    client.send_records(Flow(0, 4 * many, 0, 1000, 1, 0, many))
    broker.clock.advance(1)
    client.read()
    assert len(client.bodies()) == many
    client.send_records(
        Disposition(role=True, first=0, last=many - 1, settled=True, state=Accepted()),
        Flow(many, 4 * many, 0, 1000, 1, many, 1),
    )
    broker.clock.advance(1)
    client.read()
    assert len(client.bodies()) == 1
    assert channel.declare_queue("q", passive=True).message_count == many


def test_detaching_a_link_does_not_cut_short_the_drain_of_another(client, channel):
    channel.declare_queue("other", durable=True)
    channel.publish("", "other", bytes(1000))
    channel.publish("", "q", b"1")
    client.receiver("/queues/other", 2, credit=0, max_message_size=100)
    client.receiver("/queues/q", credit=0)
    client.server.model._pause_consumers()  # both links get deliveries after resuming
    client.send_records(
        Flow(0, 1000, 0, 1000, 2, 0, 5), Flow(0, 1000, 0, 1000, 1, 0, 5, drain=True)
    )
    client.read()
    assert len(client.bodies()) == 1


def test_a_stream_filter_is_omitted_for_other_queue_types(client, channel):
    for handle, (kind, value) in enumerate([("filter", "a"), ("offset-spec", "first")]):
        name = Symbol(f"rabbitmq:stream-{kind}")
        source = Source("/queues/q", filter={name: Described(name, value)})
        assert record_of(client.receiver(None, handle, source=source).source).filter is None


def test_a_non_closing_detach_gets_a_non_closing_reply(client, channel):
    client.receiver("/queues/q")
    client.send_records(Detach(1))
    assert not client.expect(Detach).closed


def test_a_drain_waits_for_a_large_release_to_be_requeued(broker, client, channel):
    for _ in range(4):
        channel.publish("", "q", b"1")
    client.receiver("/queues/q", credit=4)
    client.received.clear()
    channel.vhost.work_batch_size = 3
    client.send_records(
        Disposition(role=True, first=0, last=3, settled=True, state=Released()),
        Flow(4, 1000, 0, 1000, 1, 4, 10, drain=True),
    )
    broker.clock.advance(1)
    client.read()
    assert len(client.bodies()) == 4


def test_the_consumer_timeout_does_not_apply(broker, client, channel):
    channel.publish("", "q", b"1")
    client.receiver("/queues/q")
    client.received.clear()
    for _ in range(100):
        broker.clock.advance(60_000)
    client.read()
    assert not client.received


def test_detach_and_disposition_for_unknown_targets_are_ignored(client):
    client.send_records(Detach(7, closed=True), Disposition(role=True, first=0, settled=True))
    assert not client.received


@pytest.mark.parametrize(("mode", "settled"), [(0, True), (1, False)])
def test_a_message_must_follow_the_links_settle_mode(client, channel, mode, settled):
    client.sender("/queues/q", snd_settle_mode=mode)
    client.publish(b"1", settled=settled)
    assert condition(client.expect(Detach).error) == "amqp:invalid-field"
    assert channel.get("q") is None


@pytest.mark.parametrize(
    "expected",
    [
        MessageProperties(to="/queues/q", user_id=b"other"),
        MessageProperties(to="/queues/q", user_id=b"x" * 300),
        MessageProperties(to="/exchanges/amq.rabbitmq.trace"),
    ],
)
def test_a_forbidden_message_detaches_its_link(client, channel, expected):
    client.sender(None)
    client.publish(b"1", before=expected.encoded())
    assert condition(client.expect(Detach).error) == "amqp:unauthorized-access"


@pytest.mark.parametrize("copies", ["q", [1], Array(["q"])])
def test_x_cc_must_be_a_list_of_strings(client, channel, copies):
    client.sender("/queues/q")
    client.publish(b"1", before=section(ANNOTATIONS, {Symbol("x-cc"): copies}))
    assert outcome(client) is Released
    assert condition(client.expect(Detach).error) == "amqp:invalid-field"


def test_all_sections_count_towards_the_size_of_a_message(client, channel):
    client.server.sessions[0].model.max_message_size = 100
    client.sender("/queues/q")
    client.publish(bytes(96))
    assert condition(client.expect(Detach).error) == "amqp:link:message-size-exceeded"


def test_the_maximum_credit_is_not_treated_as_zero(client, channel):
    channel.publish("", "q", b"1")
    client.receiver("/queues/q", credit=(1 << 32) - 1)
    assert len(client.bodies()) == 1


def test_a_drained_stream_reports_its_available_messages_once(client, channel):
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    client.receiver("/queues/s", credit=0)
    for _ in range(3):
        channel.publish("", "s", b"1")
    client.grant(2, drain=True, echo=True)
    assert [each.record.available for each in client.received if isinstance(each.record, Flow)] == [
        1
    ]


@pytest.mark.parametrize(("priority", "served"), [(5, 2), (Long(5), 1), ("high", 1)])
def test_only_an_int_sets_the_consumer_priority(client, channel, priority, served):
    client.receiver("/queues/q")
    client.receiver("/queues/q", 2, properties={Symbol("rabbitmq:priority"): priority})
    channel.publish("", "q", b"1")
    client.read()
    assert not [each for each in client.received if isinstance(each.record, Detach)]
    assert client.expect(Transfer).handle == served


def test_an_unencodable_message_uses_no_credit(client, channel):
    channel.publish("", "q", b"1", unchecked(headers={"odd": object()}))
    channel.publish("", "q", b"2")
    client.receiver("/queues/q", credit=1)
    client.read()
    assert [each[-1:] for each in client.bodies()] == [b"2"]


def test_a_drain_that_lowers_credit_limits_redelivery_after_a_large_release(client, channel):
    for _ in range(4):
        channel.publish("", "q", b"1")
    client.receiver("/queues/q", credit=10)
    client.received.clear()
    channel.vhost.work_batch_size = 3
    client.send_records(
        Disposition(role=True, first=0, last=3, settled=True, state=Released()),
        Flow(4, 1000, 0, 1000, 1, 4, 1, drain=True),
    )
    client.server.broker.clock.advance(1)
    client.read()
    assert len(client.bodies()) == 1
    assert channel.vhost.queues["q"].message_count == 3
