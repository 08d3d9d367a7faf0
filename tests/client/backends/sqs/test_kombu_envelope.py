"""Sharing SQS queues with Kombu programs."""

from __future__ import annotations

import base64
import json
import secrets
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kombu.transport.SQS import Channel

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.kombu.envelope import encode_envelope
from minibroker_client.backends.sqs.messages import KombuFormat, decode_message, parse_envelope
from minibroker_client.remote.driver import Outgoing

from ....support.servers.shared import shared_server
from ..kombu_peers import KombuContract, Peers, next_delivery
from ..namespaces import url_of

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.filterwarnings("default")  # Kombu's warnings
FORM = KombuFormat()


@pytest.fixture
def peers(third_party_server: None) -> Iterator[Peers]:
    url = url_of(shared_server("moto"))
    prefix = {"queue_name_prefix": f"t{secrets.token_hex(4)}.", "region": "us-east-1"}
    # Kombu polls without pauses. No test waits for its visibility timeout.
    peers = Peers(url, url, prefix, {**prefix, "wait_time_seconds": 1, "polling_interval": 0})
    yield peers
    peers.close()


class TestOnSQS(KombuContract):
    """The Kombu interoperability tests, on SQS."""

    def test_kombu_may_write_the_envelope_without_base64(self, peers: Peers) -> None:
        client = peers.connect()
        peers.theirs["sqs_base64_encoding"] = False
        peers.kombu_publish("plain")
        delivery = next_delivery(client, peers.queue)
        assert (delivery.message.body, delivery.message.routing_key) == (b"plain", peers.queue)
        client.channel.ack(delivery.tag)
        plain = peers.connect(sqs_base64_encoding=False)
        plain.publish(peers.queue, b"back", content_type="text/plain")
        plain.connection.close()
        assert peers.kombu_receive().payload == "back"

    def test_a_new_queue_uses_kombus_visibility_timeout(self, peers: Peers) -> None:
        client: Any = peers.connect(lease=2)
        driver = client.connection.backend.driver
        url = driver.urls[peers.queue]
        asked = {"QueueUrl": url, "AttributeNames": ["VisibilityTimeout"]}
        found = driver.client.get_queue_attributes(**asked)["Attributes"]
        assert found == {"VisibilityTimeout": "1800"}
        assert url.endswith(f"{peers.ours['queue_name_prefix'].replace('.', '-')}{peers.queue}")


@given(st.text(min_size=1) | st.text(min_size=1).map(lambda text: f"{text}.fifo"), st.text())
def test_a_queue_has_the_name_that_kombu_gives_it(name: str, prefix: str) -> None:
    channel: Any = object.__new__(Channel)
    channel.__dict__["queue_name_prefix"] = prefix
    assert FORM.queue_name(name, prefix) == channel.canonical_queue_name(name)


def outgoing(queue: str, delay: int = 0) -> Outgoing:
    return Outgoing(queue, Message("x", "k", Properties(), b"body"), delay=delay)


def received(text: str) -> dict[str, Any]:
    return {"ReceiptHandle": "r", "Body": text, "MessageId": "m"}


def test_a_long_delay_is_also_stored_in_the_envelope() -> None:
    entry = FORM.encode_entry(outgoing("q", 901_000), 1_000)
    assert entry["DelaySeconds"] == 900
    lease = decode_message("q", received(entry["MessageBody"]))
    assert (lease.due, lease.message.body) == (902_000, b"body")
    assert FORM.encode_entry(outgoing("q", 1_500), 0)["DelaySeconds"] == 2


def test_a_fifo_queue_uses_groups_and_no_native_delay() -> None:
    entry = FORM.encode_entry(outgoing("q.fifo", 1_000), 1_000)
    assert "DelaySeconds" not in entry
    assert decode_message("q.fifo", received(entry["MessageBody"])).due == 2_000
    assert entry["MessageGroupId"] != "default"  # it would block that group's messages
    assert FORM.encode_entry(outgoing("q.fifo"), 1_000)["MessageGroupId"] == "default"


def test_an_envelope_is_read_without_the_option_too() -> None:
    raw = json.loads(encode_envelope(Message("x", "k", Properties(), b"body"), expires=5))
    raw["properties"]["delivery_info"]["redelivered"] = True
    lease = decode_message("q", received(base64.b64encode(json.dumps(raw).encode()).decode()))
    assert (lease.message.exchange, lease.deliveries, lease.expires) == ("x", 1, 5)


@pytest.mark.parametrize("text", ["ey", "eyJ hello", "text", '{"a": 1}', "eyJhIjogMX0="])
def test_a_body_without_an_envelope_is_unchanged(text: str) -> None:
    assert parse_envelope(text, "q") is None
    assert decode_message("q", received(text)).message.body == text.encode()


def test_the_format_follows_the_options() -> None:
    assert KombuFormat.from_options({}) is None
    assert KombuFormat.from_options({"envelope": "kombu"}) == KombuFormat(True)
    options = {"envelope": "kombu", "sqs_base64_encoding": False}
    assert KombuFormat.from_options(options) == KombuFormat(False)
    assert KombuFormat.from_options({"envelope": "kombu", "visibility_timeout": 60}) == KombuFormat(
        True, 60
    )
