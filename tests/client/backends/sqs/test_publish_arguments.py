"""The `DelaySeconds` and `message_attributes` arguments of `publish`."""

import asyncio

import kombu
import pytest
from botocore.client import BaseClient

from minibroker_client import Connection, Producer, aio
from minibroker_client.backends.sqs.messages import decode_message, encode_entry

from ..drivers import outgoing
from .test_messages import received

NUMBER = {"DataType": "Number", "StringValue": "7"}
ATTRIBUTES = {"type": NUMBER, "image": {"DataType": "Binary.png", "BinaryValue": b"\xff"}}


@pytest.fixture
def sent(monkeypatch):
    """Record the entries that are sent to SQS, and send them without their delay."""
    found, call = [], BaseClient._make_api_call

    def record(client, operation, arguments):
        if operation == "SendMessageBatch":
            found.extend(arguments["Entries"])
            arguments["Entries"] = [{**each, "DelaySeconds": 0} for each in arguments["Entries"]]
        return call(client, operation, arguments)

    monkeypatch.setattr(BaseClient, "_make_api_call", record)
    return found


def publish_blocking(url, options, **arguments):
    with Connection(url, transport_options=options) as connection:
        connection.Producer().publish("job", "q", **arguments)


def publish_prepared(url, options, **arguments):
    with Connection(url, transport_options=options) as connection:
        channel = connection.channel()
        channel.basic_publish(channel.prepare_message("job", properties=arguments), "", "q")


def publish_with_asyncio(url, options, **arguments):
    async def main():
        async with aio.connect(url, transport_options=options) as connection:
            channel = await connection.channel()
            await channel.default_exchange.publish("job", "q", **arguments)

    asyncio.run(main())


@pytest.mark.parametrize("envelope", [None, "kombu"])
@pytest.mark.parametrize("publish", [publish_blocking, publish_with_asyncio])
def test_copies_keep_the_attributes_and_are_not_delayed_again(
    address, url, sent, publish, envelope
):
    options = {**address.options, "envelope": envelope}
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    with Connection(url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q", queue_args=arguments)
        publish(url, options, DelaySeconds=60, message_attributes=ATTRIBUTES)
        message = queue.get_nowait()
        assert message.headers == {"x-message-attributes": ATTRIBUTES}
        message.reject()
        queue.put("retry", headers=message.headers)
    assert [entry.get("DelaySeconds") for entry in sent] == [60, None, None]
    assert all(entry["MessageAttributes"].items() >= ATTRIBUTES.items() for entry in sent)


def test_a_delay_of_zero_overrides_the_queues_default(address, url, sent):
    with Connection(url, transport_options=address.options) as connection:
        connection.SimpleQueue("q").put("job", delay_seconds=0, DelaySeconds=5)
    assert sent[0]["DelaySeconds"] == 0


def test_any_backend_applies_the_delay_before_the_ttl(client):
    headers = Producer(None).prepare("job", delay_seconds=60).properties["headers"]
    before = client.backend.vhost.now()
    client.publish("q", b"", headers=headers, expiration="500")
    delayed = client.driver.backend.queues["q"][0].outgoing
    assert (delayed.delay, delayed.message.headers) == (60_000, {})
    assert delayed.expires >= before + 60_500


def test_kombu_and_this_client_read_each_others_attributes(address, url):
    shared = {"queue_name_prefix": address.options["prefix"], "region": "us-east-1"}
    only_kombu = {
        "is_secure": False,
        "fetch_message_attributes": {"MessageAttributeNames": list(ATTRIBUTES)},
    }
    with (
        Connection(url, transport_options={**shared, "envelope": "kombu"}) as ours,
        kombu.Connection(url, transport_options=shared | only_kombu) as theirs,
    ):
        queues = [ours.SimpleQueue("q"), theirs.SimpleQueue("q")]
        for sender, receiver in (queues, queues[::-1]):
            sender.put("job", message_attributes=ATTRIBUTES)
            message = receiver.get_nowait()
            assert message.payload == "job"
            assert message.delivery_info["sqs_message"]["MessageAttributes"] == ATTRIBUTES
            assert message.delivery_info["sqs_queue"].endswith("q")
            message.ack()


FIELD_NAMES = ["body_encoding", "content_type", "due", "expires", "headers", "routing_key"]


def test_an_attribute_with_the_name_of_a_field_leaves_the_body_readable():
    attributes = dict.fromkeys(FIELD_NAMES, NUMBER)
    assert encode_entry(outgoing(), 0, attributes)["MessageBody"] == "hello"


@pytest.mark.parametrize(
    "names", ["abcdefghi", "abcdefghij", ["type"], ["properties"], FIELD_NAMES]
)
def test_attributes_do_not_displace_the_properties(names):
    attributes = dict.fromkeys(names, NUMBER)
    published = outgoing(type="order", content_type="text/plain", headers={"own": 1})
    entry = encode_entry(published, 0, attributes)
    assert len(entry["MessageAttributes"]) <= 10
    leased = decode_message("q", received(entry))
    headers = {"own": 1, "x-message-attributes": attributes}
    assert leased.message.properties == published.message.properties.replace(headers=headers)
    assert (leased.message.body, leased.expires) == (b"hello", None)


@pytest.mark.parametrize("publish", [publish_blocking, publish_prepared, publish_with_asyncio])
def test_a_broker_delivers_the_attributes_and_rejects_a_delay(publish):
    url = f"memory://sqs-arguments-{publish.__name__}"
    with Connection(url) as connection:
        queue = connection.SimpleQueue("q", no_ack=True)
        for delay in ({"DelaySeconds": 60}, {"delay_seconds": 0.5}):
            with pytest.raises(ValueError, match=r"JobClient.send\(delay=\)"):
                publish(url, {}, **delay)
        publish(url, {}, DelaySeconds=0, message_attributes=ATTRIBUTES)
        assert queue.get_nowait().headers["x-message-attributes"] == ATTRIBUTES


@pytest.mark.parametrize("delay", [-1, "soon", float("inf")])
def test_an_invalid_delay_is_rejected(delay):
    with pytest.raises(ValueError, match="non-negative number"):
        Producer(None).prepare("job", DelaySeconds=delay)


@pytest.mark.parametrize("attributes", [["a"], {"a": "b"}, {"a": {**NUMBER, "StringValue": 7}}])
def test_malformed_attributes_are_rejected(attributes):
    with pytest.raises(ValueError, match="must be a dict"):
        Producer(None).prepare("job", message_attributes=attributes)
