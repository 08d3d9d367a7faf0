from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.backends.nats.messages import decode_message, encode_headers, payload_size
from minibroker_client.remote.driver import Outgoing

from .conftest import message

REPLY = "$JS.ACK.x+q.minibroker.3.17.20.1795765895313087052.1"


def nats_message(headers: dict[str, str] | None, body: bytes = b"hello", reply: str = REPLY) -> Any:
    return SimpleNamespace(headers=headers, data=body, reply=reply)


def test_plain_properties_are_plain_headers() -> None:
    properties: dict[str, Any] = {"content_type": "text/plain", "priority": 3, "headers": {"a": 1}}
    headers = encode_headers(Outgoing("q", message(**properties)), None)
    assert headers == {
        "routing_key": "q",
        "content_type": "text/plain",
        "priority": "3",
        "headers": '{"a": 1}',
    }


def test_expiry_and_due_times_have_their_own_headers() -> None:
    headers = encode_headers(Outgoing("q", message(), expires=5), 7)
    assert (headers["expires"], headers["due"]) == ("5", "7")
    leased = decode_message("q", nats_message(headers), 1.0)
    assert (leased.expires, leased.due) == (5, 7)


def test_a_non_ascii_or_multiline_value_is_encoded_under_a_name_with_an_asterisk() -> None:
    headers = encode_headers(Outgoing("q", message(type="caf\u00e9\r\nx: y")), None)
    assert headers["type*"] == "UTF-8''caf%C3%A9%0D%0Ax%3A%20y"
    assert "type" not in headers


@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=20))
def test_any_string_round_trips(text: str) -> None:
    sent = message(type=text, headers={text: text}, queue=text)
    headers = encode_headers(Outgoing("q", sent), None)
    assert all(value == value.strip() and value.isprintable() for value in headers.values())
    leased = decode_message("q", nats_message(headers), 1.0)
    assert leased.message.properties == sent.properties
    assert leased.message.routing_key == text


def test_sequence_and_delivery_count_come_from_the_reply_subject() -> None:
    leased = decode_message("q", nats_message({"routing_key": "q"}), 1.5)
    token = leased.token
    assert (leased.deliveries, token.stream_sequence, token.reply, token.deadline) == (
        2,
        17,
        REPLY,
        1.5,
    )


def test_a_reply_subject_of_another_version_is_read_by_the_library() -> None:
    sequence = SimpleNamespace(stream=9, consumer=3)
    metadata = SimpleNamespace(num_delivered=2, sequence=sequence, num_pending=4)
    other = nats_message(None, reply="$JS.ACK.domain.account.x+q.minibroker.2.9.3.4.0.random")
    other.metadata = metadata
    leased = decode_message("q", other, 1.0)
    assert (leased.deliveries, leased.token.stream_sequence, leased.left) == (1, 9, 4)


def test_a_foreign_message_keeps_its_headers_and_gets_only_known_properties() -> None:
    headers = {"Content-Type": "text/csv", "Nats-Msg-Id": "7", "Nats-Other": "x", "colour": "red"}
    read = decode_message("q", nats_message(headers), 1.0).message
    assert (read.exchange, read.routing_key, read.body) == ("", "q", b"hello")
    properties = read.properties
    assert (properties.content_type, properties.message_id) == ("text/csv", "7")
    assert properties.headers == {"colour": "red"}


def test_a_foreign_message_without_headers_has_only_a_body() -> None:
    read = decode_message("q", nats_message(None), 1.0).message
    assert (read.body, read.properties.headers) == (b"hello", None)


def test_unreadable_times_become_none() -> None:
    leased = decode_message("q", nats_message({"routing_key": "q", "expires": "soon"}), 1.0)
    assert leased.expires is None


def test_the_size_includes_the_header_lines_and_the_body() -> None:
    assert payload_size({"a": "bc"}, b"body") == len(b"NATS/1.0\r\na: bc\r\n\r\nbody")
