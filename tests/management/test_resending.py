"""A resent message differs from the original only by the requested edits."""

import gzip
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import kombu.compression
import msgpack
import pytest

from minibroker import Broker, Properties
from minibroker.server.mqtt.conversion import to_amqp, to_mqtt
from minibroker.wire.amqp import encode_properties
from minibroker.wire.amqp1.frames import frame
from minibroker.wire.amqp1.records import MessageProperties, Transfer
from minibroker.wire.amqp1.sections import ANNOTATIONS, APPLICATION, DATA, VALUE, read, section
from minibroker.wire.amqp1.values import Symbol, UnsignedLong
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.typed_values import Byte, Float, Long, RawLongString, Short, UnsignedInt
from minibroker_client import compression

from ..server.amqp1.amqp1_pair import Client
from ..support.invariants import check_invariants

TIME = datetime(2031, 5, 4, tzinfo=UTC)
HEADERS = {
    "null": None, "long": Long(1), "big": 1541815603606036481, "byte": Byte(1), "bytes": b"\xff",
    "raw": RawLongString(b"\xfe"), "time": TIME, "far": FarTimestamp(1 << 50), "float": Float(0.5),
    "double": 2.0, "decimal": Decimal("1.50"), "table": {"$l": [Short(1), None, {}]},
}  # fmt: skip
EVERYTHING = Properties(
    "application/octet-stream", "binary", HEADERS, 2, 3, "c", "r", "60000", "m", TIME, "t", "guest",
    "a", "cluster",
)  # fmt: skip
TO_DEAD = {"x-dead-letter-exchange": "amq.fanout"}


@pytest.fixture
def broker(request, clock):
    with Broker(clock=clock, **getattr(request, "param", {})) as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def channel(broker):
    """Return a channel on a broker where `q` dead-letters to `dead`."""
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments=TO_DEAD)
    for queue in ("dead", "other"):
        channel.declare_queue(queue, durable=True)
    channel.bind_queue("dead", "amq.fanout")
    return channel


@pytest.fixture
def resend(api):
    return lambda queue="q", **edits: api(
        "POST", f"/queues/%2F/{queue}/resend", {"number": 1, **edits}
    )


@pytest.fixture
def copy_of(broker, channel, resend):
    """Return a function that publishes a message to `q`, resends it and returns the copy."""

    def run(body, original, /, **edits):
        channel.publish("", "q", body, original)
        answer = resend(**edits)
        assert answer.status == 200, answer
        first, copy = broker.contents.peek("q").messages
        assert (first.body, first.properties) == (body, original)
        assert answer.json == {
            "routed": True, "exchange": "", "routing_key": "q", "payload_bytes": copy.size
        }  # fmt: skip
        return copy

    return run


def depths(broker):
    return {name: len(broker.contents.peek(name).messages) for name in ("q", "dead", "other")}


def test_the_body_and_every_property_keep_their_bytes(copy_of):
    body = bytes(range(256)) * 8000
    copy = copy_of(body, EVERYTHING)
    assert copy.body == body
    assert encode_properties(copy.properties) == encode_properties(EVERYTHING)


def test_headers_keep_their_types_when_the_decoded_ones_are_sent_back(api, broker, channel, resend):
    channel.publish("", "q", b"", EVERYTHING)
    (row,) = api("POST", "/queues/%2F/q/peek", {"decode": "full"}).json["messages"]
    resend(headers=row["typed_headers"])
    copy = broker.contents.peek("q").messages[1]
    assert encode_properties(copy.properties) == encode_properties(EVERYTHING)


def test_edits_change_only_what_they_name(copy_of):
    headers = {"long": 2, "byte": 300, "double": 3, "new": None, "table": {"$F": {"$l": [2]}}}
    properties = {"priority": 5, "expiration": None, "timestamp": 0}
    copy = copy_of(b"", EVERYTHING, headers=headers, remove_headers=["raw"], properties=properties)
    expected = HEADERS | {"long": Long(2), "byte": 300, "double": 3.0, "new": None}
    expected["table"] = {"$l": [Short(2)]}
    del expected["raw"]
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    edited = EVERYTHING.replace(headers=expected, priority=5, expiration=None, timestamp=epoch)
    assert encode_properties(copy.properties) == encode_properties(edited)


@pytest.mark.parametrize("codec", ["gzip", "bzip2", "lz4"])
def test_edited_text_is_compressed_as_the_original_was(copy_of, codec):
    library = compression if codec == "lz4" else kombu.compression
    body, label = library.compress(b"[1]", codec)
    copy = copy_of(body, Properties("application/json", headers={"compression": label}), text="[2]")
    assert library.decompress(copy.body, label) == b"[2]"


def test_edited_text_stays_real_gzip_in_its_character_set(copy_of):
    original = Properties("text/plain; charset=latin-1", "gzip")
    assert gzip.decompress(copy_of(gzip.compress(b"a"), original, text="é").body) == b"\xe9"


def test_a_character_outside_the_character_set_is_named(channel, resend):
    channel.publish("", "q", b"a", Properties("text/plain; charset=latin-1"))
    assert "character set, latin-1, has no character '€'" in resend(text="5 €").reason


def test_edited_text_follows_the_edited_properties(copy_of):
    body, label = compression.compress(b"a", "zlib")
    original = Properties(headers={"compression": label})
    assert copy_of(body, original, text="b", remove_headers=["compression"]).body == b"b"


def test_msgpack_is_edited_as_json(copy_of):
    copy = copy_of(b"\x01", Properties("application/x-msgpack"), text="[18446744073709551615]")
    assert msgpack.unpackb(copy.body) == [2**64 - 1]


def test_a_payload_replaces_the_raw_body(copy_of):
    original = Properties("application/json")
    assert copy_of(b"1", original, payload="/w==", payload_encoding="base64").body == b"\xff"


@pytest.mark.parametrize(
    ("body", "edits", "reason"),
    [
        (b"\xff", {"text": "a"}, "cannot be edited as text"),
        (b"[1]", {"text": "[1"}, "the content type is JSON, but the text is not"),
        (b"1", {"text": "1", "payload": "1"}, "either text or payload"),
        (b"1", {"properties": {"colour": 1}}, "'colour' is not a message property"),
        (b"1", {"properties": {"headers": {}}}, "with headers and remove_headers"),
        (b"1", {"properties": {"priority": 256}}, "priority"),
        (b"1", {"properties": {"expiration": "soon"}}, "invalid expiration"),
        (b"1", {"headers": {"a": {"$b": 300}}}, "300"),
        (b"1", {"remove_headers": "a"}, "a list of header names"),
        (b"1", {"exchange": "nope"}, "no exchange 'nope'"),
        (b"1", {"number": None}, "number"),
    ],
)
def test_an_invalid_edit_publishes_nothing(broker, channel, resend, body, edits, reason):
    channel.publish("", "q", body, Properties("application/json"))
    answer = resend(**edits)
    assert (answer.status, depths(broker)["q"]) == (400, 1)
    assert reason in answer.reason


def test_the_target_can_be_changed(broker, channel, resend):
    channel.publish("", "q", b"")
    assert resend(exchange="amq.default", routing_key="other").json["routed"]
    assert not resend(exchange="amq.direct").json["routed"]
    assert depths(broker) == {"q": 1, "dead": 0, "other": 1}


def test_an_unacked_message_can_be_resent_but_an_acked_one_is_gone(channel, resend):
    channel.publish("", "q", b"")
    tag = channel.get("q").entry.tag
    assert resend().json["routed"]
    channel.ack(tag)
    assert (resend().status, resend().reason) == (404, "message 1 is no longer in queue 'q'")


# -- Dead letters, CC and BCC


@pytest.mark.parametrize("broker", [{}, {"profile": "rabbitmq-3.10"}], indirect=True)
def test_a_dead_letter_goes_only_to_the_queue_where_it_died(broker, channel, clock, resend):
    channel.publish("", "q", b"1", Properties(headers={"CC": ["other"]}, expiration="5"))
    channel.purge_queue("other")
    clock.advance("1s")
    assert resend("dead", text="2").json["routing_key"] == "q"
    clock.advance("1s")
    assert depths(broker) == {"q": 1, "dead": 1, "other": 0}
    (letter,), (copy,) = (broker.contents.peek(name).messages for name in ("dead", "q"))
    headers = {name: value for name, value in letter.properties.headers.items() if name != "CC"}
    assert (copy.body, copy.properties) == (b"2", Properties(headers=headers))
    channel.reject(channel.get("q").entry.tag, requeue=False)
    assert depths(broker)["dead"] == 2


def test_a_dead_letter_that_died_twice_goes_to_the_queue_that_rejected_it(broker, channel, resend):
    to_q = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q", "x-max-length": 0}
    channel.declare_queue("first", durable=True, arguments=to_q)
    channel.publish("", "first", b"")
    channel.reject(channel.get("q").entry.tag, requeue=False)
    assert resend("dead").json["routing_key"] == "q"


def test_a_dead_letter_whose_queue_is_gone_reaches_no_other_queue(broker, channel, resend):
    channel.bind_queue("q", "amq.direct", "k")
    channel.publish("amq.direct", "k", b"")
    channel.reject(channel.get("q").entry.tag, requeue=False)
    channel.delete_queue("q")
    channel.bind_queue("other", "amq.direct", "k")
    assert resend("dead").json["routed"] is False
    assert broker.contents.peek("other").messages == []


def test_bcc_applies_again_only_on_the_original_route(broker, channel, resend):
    channel.publish("", "q", b"", Properties(headers={"CC": ["dead"], "BCC": ["other"]}))
    resend()
    assert depths(broker) == {"q": 2, "dead": 2, "other": 2}
    resend(routing_key="nowhere")
    assert depths(broker) == {"q": 2, "dead": 3, "other": 2}


# -- Permissions


def test_resend_checks_topic_permissions(broker, channel, as_user):
    channel.publish("", "q", b"")
    api = as_user("ann")
    broker.set_permissions("ann")
    broker.set_topic_permissions("ann", "/", "amq.topic", write="^mine$", read=".*")
    answer = api("POST", "/queues/%2F/q/resend", {"number": 1, "exchange": "amq.topic"})
    assert "ACCESS_REFUSED" in answer.reason


def test_another_users_user_id_is_neither_forged_nor_dropped(broker, channel, as_user):
    channel.publish("", "q", b"", Properties(user_id="guest"))
    ann, bob = as_user("ann"), as_user("bob", "management,impersonator")
    for name in ("ann", "bob"):
        broker.set_permissions(name)
    path = "/queues/%2F/q/resend"
    assert "remove or change the user_id" in ann("POST", path, {"number": 1}).reason
    ann("POST", path, {"number": 1, "properties": {"user_id": None}})
    bob("POST", path, {"number": 1})
    found = [each.properties.user_id for each in broker.contents.peek("q").messages]
    assert found == ["guest", None, "guest"]


# -- Other protocols

RECORD = MessageProperties(UnsignedLong(7), subject="s", correlation_id=UUID(int=1))
APPLICATION_PROPERTIES = {"kind": Symbol("k"), "n": UnsignedInt(1), "old": 1}
ANNOTATED = section(ANNOTATIONS, {Symbol("x-a"): Symbol("a"), Symbol("x-b"): 1})
HEAD = ANNOTATED + RECORD.encoded() + section(APPLICATION, APPLICATION_PROPERTIES)


@pytest.fixture
def amqp_1_copy(broker, channel, resend):
    """Return a function that resends an AMQP 1.0 message, and returns both deliveries."""

    def run(message, **edits):
        client = Client(broker).login()
        client.sender("/queues/q")
        client.send(frame(0, Transfer(0, 0, b"0", 0, True).encoded() + message))
        assert resend(**edits).json["routed"]
        client.receiver("/queues/q")
        client.read()
        return client.bodies()

    return run


AMQP_1_MESSAGES = [
    HEAD + section(DATA, b"a"),
    HEAD + section(DATA, b"a") + section(DATA, b"b"),
    HEAD + section(VALUE, "a"),
    MessageProperties(subject="s").encoded() + section(DATA, b"decoded lazily"),
]


@pytest.mark.parametrize("message", AMQP_1_MESSAGES, ids=["data", "two", "value", "lazy"])
def test_an_amqp_1_0_message_keeps_its_sections(amqp_1_copy, message):
    original, copy = amqp_1_copy(message)
    assert copy == original


@pytest.mark.parametrize("message", AMQP_1_MESSAGES, ids=["data", "two", "value", "lazy"])
def test_an_amqp_1_0_consumer_receives_the_edited_body(amqp_1_copy, message):
    original, copy = map(read, amqp_1_copy(message, text="b" * 300))
    assert copy.body == (b"b" * 300 if original.is_data else section(VALUE, "b" * 300))
    assert (copy.properties, copy.application) == (original.properties, original.application)


def test_an_amqp_1_0_consumer_receives_edited_properties_with_their_types(amqp_1_copy):
    edits = {
        "headers": {"n": 2, "new": "v", "x-b": 2}, "remove_headers": ["old"],
        "properties": {"correlation_id": "c"},
    }  # fmt: skip
    copy = read(amqp_1_copy(AMQP_1_MESSAGES[0], **edits)[1])
    expected = MessageProperties(UnsignedLong(7), subject="s", correlation_id="c").encoded()
    expected += section(APPLICATION, {"kind": Symbol("k"), "n": UnsignedInt(2), "new": "v"})
    assert copy.stored.before + copy.body == expected + section(DATA, b"a")
    assert (type(copy.annotations["x-a"]), copy.annotations["x-b"]) == (Symbol, 2)


def test_an_mqtt_message_keeps_its_properties(copy_of):
    values = {
        "user": [("a", "1"), ("b", "2"), ("a", "3")], "correlation_data": b"\x00\xff",
        "response_topic": "re.ply/1", "payload_format": 1,
    }  # fmt: skip
    assert to_mqtt(copy_of(b"on", to_amqp(1, values), text="off").properties) == values
