"""Limits on the data that one AMQP 1.0 client can make the broker decode, buffer or scan."""

from dataclasses import replace
from random import Random

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.server.amqp1 import amqp1_connection
from minibroker.server.amqp1.unsettled import SERIAL_MODULUS, Unsettled
from minibroker.wire.amqp1.frames import SASL, SASL_HEADER, frame
from minibroker.wire.amqp1.records import (
    Accepted,
    Attach,
    Begin,
    Detach,
    Disposition,
    End,
    Flow,
    MessageProperties,
    Modified,
    SaslInit,
    Target,
    Transfer,
    record_of,
)
from minibroker.wire.amqp1.sections import ANNOTATIONS, APPLICATION, DATA, VALUE, read, section
from minibroker.wire.amqp1.values import MAX_ITEMS, Symbol

from ...fuzz.cost import cost_of
from ...support.invariants import check_invariants
from .amqp1_pair import Client, condition
from .conversations import CONVERSATIONS, described, frame_bodies, managing, request, stream_reader

PART = bytes(100_000)
LIMIT_EXCEEDED = "amqp:resource-limit-exceeded"
LONG_LIST = [None] * (MAX_ITEMS + 1)


@pytest.fixture
def small_buffers(monkeypatch):
    """Return a function that creates a broker whose connections buffer at most 8 MB."""
    monkeypatch.setattr(amqp1_connection, "MIN_BUFFER_LIMIT", 0)
    brokers = []

    def create(**options):
        profile = replace(Broker().profile, max_message_size=2_000_000)
        brokers.append(Broker(clock=ManualClock(), profile=profile, **options))
        channel = brokers[-1].connect().channel()
        channel.declare_queue("q", durable=True)
        return brokers[-1], channel

    yield create
    for each in brokers:
        check_invariants(each)
        each.close()


def send_parts(client, data, handle=0, more=False):
    parts = [data[at : at + len(PART)] for at in range(0, len(data), len(PART))]
    for number, part in enumerate(parts, 1):
        record = Transfer(handle, 0, b"t", 0, None, more or number < len(parts))
        client.send(frame(0, record.encoded() + part))


def converse(client, frames):
    values = [
        [getattr(each, "described", lambda each=each: each)() for each in body] for body in frames
    ]
    for body in frame_bodies(values):
        client.send(frame(0, body))


def ready(channel, queue="q"):
    return channel.declare_queue(queue, passive=True).message_count


# -- Decoding


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (frame(0, SaslInit("PLAIN", bytes(9000)).encoded(), SASL)[:8], "maximum frame size (8192"),
        (frame(0, section(SaslInit.code, ["PLAIN", [None] * 100]), SASL), "too many values"),
    ],
    ids=["bytes", "values"],
)
def test_a_frame_before_the_login_must_be_small(broker, data, reason):
    client = Client(broker)
    client.send(SASL_HEADER + data)
    assert client.server.ending
    assert reason in dict(client.outlet.events)["closing"]["reason"]


def test_a_body_is_published_filtered_and_delivered_without_being_decoded(client, channel):
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    converse(client, stream_reader(**{"amqp:sql-filter": "colour = 'red'"})[:1])
    client.grant(1)
    client.sender("/queues/s")
    message = section(APPLICATION, {"colour": "red"}) + section(VALUE, LONG_LIST)
    assert cost_of(send_parts, client, message).steps < 5000
    assert client.bodies()[0].endswith(message)


def test_too_many_values_before_the_body_detach_the_link(client, channel):
    client.sender("/queues/q")
    client.publish(b"", before=section(ANNOTATIONS, {Symbol("x-a"): LONG_LIST}))
    assert condition(client.expect(Detach).error) == "amqp:decode-error"


def test_too_many_values_in_a_management_request_detach_the_link(client):
    converse(client, managing(request("PUT", "/queues/a", LONG_LIST)))
    assert condition(client.expect(Detach).error) == "amqp:decode-error"


@pytest.mark.parametrize("field", ["to", "reply_to"])
def test_a_very_long_address_is_not_parsed(client, field):
    client.sender(None)
    properties = MessageProperties(**{"to": "/queues/q", field: "/queues/" + "%41" * 30_000})
    assert cost_of(client.publish, b"", 0, properties.encoded()).steps < 5000


def test_a_very_long_management_address_is_rejected(client):
    converse(client, managing(request("GET", "/bindings?dstq=q" + "&a" * 5000)))
    assert read(client.bodies()[0]).properties.subject == "400"


# -- Incomplete messages


def test_incomplete_messages_on_many_links_share_one_limit(small_buffers):
    client = Client(small_buffers()[0]).login()
    for handle in range(5):
        client.sender("/queues/q", handle)
        send_parts(client, 19 * PART, handle, more=True)
    detach = client.expect(Detach)
    assert (detach.handle, condition(detach.error)) == (4, LIMIT_EXCEEDED)


@pytest.mark.integration
def test_incomplete_messages_on_many_connections_share_one_limit(small_buffers):
    broker, _ = small_buffers(memory_limit=5_000_000)
    clients = [Client(broker).login() for _ in range(20)]
    for client in clients:
        client.sender("/queues/q")
        send_parts(client, 11 * PART, more=True)
    for client in clients:
        send_parts(client, 9 * PART, more=True)
    assert 5_000_000 < broker._model.alarm.used < 5_000_000 + 8_000_000 + 2 * len(PART)
    assert any("link closed" in dict(client.outlet.events) for client in clients)


@pytest.mark.parametrize("end", [Transfer(0, aborted=True), Detach(0, closed=True), End(), None])
def test_an_incomplete_message_counts_until_it_is_discarded(small_buffers, end):
    broker, _ = small_buffers(memory_limit=1000)
    client = Client(broker).login()
    client.sender("/queues/q")
    send_parts(client, 19 * PART, more=True)
    assert broker._model.alarm.active
    client.send_records(end) if end else client.server.lost()
    assert broker._model.alarm.used == 0


def test_a_message_that_raises_the_alarm_by_itself_can_be_finished(small_buffers):
    broker, channel = small_buffers(memory_limit=1000, blocked_timeout=0)
    client = Client(broker).login()
    client.sender("/queues/q")
    send_parts(client, section(DATA, 19 * PART))
    assert type(record_of(client.expect(Disposition).state)) is Accepted
    client.publish(b"the next one waits")
    assert (client.server.reading, ready(channel)) == (False, 1)


# -- A closed session window


def test_messages_stay_in_the_queue_while_the_window_is_closed(client, channel):
    for _ in range(50):
        channel.publish("", "q", PART)
    client.receiver("/queues/q", credit=0)
    client.send_records(Flow(0, 0, 0, 1000, 1, 0, 40))
    for _ in range(50):
        client.read()
    assert ready(channel) >= 40
    client.send_records(Flow(0, 1000, 0, 1000))
    for _ in range(50):
        client.read()
    assert (len(client.bodies()), ready(channel)) == (40, 10)


def test_a_closed_window_does_not_stop_other_sessions(client, channel):
    for _ in range(50):
        channel.publish("", "q", PART)
    client.receiver("/queues/q", credit=0)
    client.send_records(Flow(0, 0, 0, 1000, 1, 0, 50))
    source = described(0x28, ["/queues/q"])
    client.send_records(Begin(None, 0, 99, 99), Attach("b", 1, True, source=source), channel=1)
    client.send_records(Flow(0, 99, 0, 99, 1, 0, 30), channel=1)
    for _ in range(50):
        client.read()
    assert len(client.bodies()) == 30


def test_closed_windows_of_many_sessions_share_one_limit(small_buffers):
    broker, channel = small_buffers()
    for _ in range(20):
        channel.publish("", "q", 10 * PART)
    client, source = Client(broker).login(), described(0x28, ["/queues/q"])
    for number in range(1, 20):
        attach = Attach("a", 1, True, source=source)
        client.send_records(Begin(None, 0, 0, 0), attach, Flow(0, 0, 0, 0, 1, 0, 1), channel=number)
    assert ready(channel) >= 14


def test_direct_replies_are_dropped_when_the_backlog_is_full(small_buffers):
    broker, channel = small_buffers()
    client = Client(broker).login()
    converse(client, CONVERSATIONS["dynamic"][3:4])
    client.send_records(Flow(0, 0, 0, 0, 1, 0, 1000))
    (address,) = broker._model.vhosts["/"].replies
    for _ in range(20):
        channel.publish("", address, 10 * PART)
        client.read()
    assert client.server.backlog < 6_000_000


@pytest.mark.parametrize(
    ("frames", "answer"),
    [([Flow(0, 0, 0, 0, 1, echo=True)], End), (request("GET", "/queues/q"), Detach)],
    ids=["flow", "management"],
)
def test_replies_cannot_pile_up_behind_a_closed_window(client, channel, frames, answer):
    client.server.buffer_limit = 10_000
    converse(client, [*managing(), [Flow(0, 0, 0, 0, 1, 0, 1000)], request("GET", "/queues/q")])
    converse(client, [frames] * 50)
    assert condition(client.expect(answer).error) == LIMIT_EXCEEDED


# -- Requests whose cost does not depend on the rest of the connection


def test_a_wide_disposition_range_does_not_visit_deliveries_outside_it():
    unsettled = Unsettled()
    for delivery in range(50_000):
        unsettled.add(delivery, delivery)
    assert cost_of(unsettled.pop_range, 49_990, 1 << 31).steps < 1000


@pytest.mark.parametrize("start", [0, SERIAL_MODULUS - 1000])
def test_a_range_yields_exactly_its_deliveries(start):
    random = Random(start)
    for _ in range(50):
        unsettled = Unsettled()
        left = [(start + each) % SERIAL_MODULUS for each in range(0, 2000, 7)]
        for delivery in left:
            unsettled.add(delivery, delivery)
        for _ in range(3):
            first = (start + random.randrange(-300, 2300)) % SERIAL_MODULUS
            count = random.choice((1, 8, 256, 257, 700, 5000, SERIAL_MODULUS - 9, SERIAL_MODULUS))
            inside = {each for each in left if (each - first) % SERIAL_MODULUS < count}
            found = unsettled.pop_range(first, (first + count - 1) % SERIAL_MODULUS)
            assert sorted(found) == sorted(inside)
            left = [each for each in left if each not in inside]
            assert bool(unsettled) is bool(left)


@pytest.mark.integration
def test_a_flow_frame_does_not_visit_the_links_of_other_sessions(client, channel):
    for number in range(1, 11):
        links = [Attach("a", handle, False, target=Target()) for handle in range(100)]
        client.send_records(Begin(None, 0, 1, 1), *links, channel=number)
    client.receiver("/queues/q")
    data = frame(0, Flow(0, 1, 0, 1, 1, 0, 1).encoded())
    assert cost_of(client.server.receive, data).steps < 500


def test_credit_renewed_just_after_a_filter_skipped_a_message_loses_nothing(client, channel):
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    converse(client, stream_reader(**{"amqp:sql-filter": "colour = 'red'"})[:1])
    client.grant(1)
    for number, colour in enumerate(("blue", "red", "red")):
        channel.publish("", "s", b"%d" % number, Properties(headers={"colour": colour}))
    client.grant(1)
    client.grant(1, count=1)
    assert [read(each).body for each in client.bodies()] == [b"1", b"2"]


def test_detaching_requeues_only_the_links_own_deliveries_whether_sent_or_not(client, channel):
    for body in (b"1", b"2", b"3", b"4"):
        channel.publish("", "q", body)
    client.receiver("/queues/q", 2, credit=1)
    client.receiver("/queues/q", credit=0)
    client.send_records(Flow(1, 1, 0, 0, 1, 0, 4))  # one is sent, and two wait for the window
    channel.publish("", "q", b"5")  # still in the connection's delivery queue
    client.send_records(Detach(1, closed=True))
    assert [channel.get("q").entry.message.body for _ in range(4)] == [b"2", b"3", b"4", b"5"]
    assert ready(channel) == 0


# -- The modified outcome


@pytest.fixture
def jobs(channel):
    channel.declare_queue("jobs", durable=True, arguments={"x-queue-type": "quorum"})


@pytest.mark.usefixtures("jobs")
def test_annotations_cannot_grow_a_message_without_limit(client, channel):
    channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs")
    for number in range(3):
        client.settle(number, Modified(message_annotations={Symbol(f"x-{number}"): PART}))
    assert condition(client.expect(End).error) == LIMIT_EXCEEDED
    assert ready(channel, "jobs") == 1


@pytest.mark.usefixtures("jobs")
@pytest.mark.parametrize(
    "added",
    [{Symbol("x-a"): PART}, {Symbol(f"x-{number}"): None for number in range(200)}],
    ids=["bytes", "annotations"],
)
def test_one_disposition_cannot_multiply_its_annotations(client, channel, added):
    for _ in range(200):
        channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs", credit=200)
    client.send_records(Disposition(True, 0, 199, True, Modified(message_annotations=added)))
    assert condition(client.expect(End).error) == LIMIT_EXCEEDED
