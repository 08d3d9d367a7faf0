"""The NATS message format: the body, plus headers named after the AMQP properties.

A NATS header value is a single line without leading or trailing spaces. Any value that is not such
a line of printable ASCII is encoded as in RFC 8187, and its name gets an asterisk: `type*:
UTF-8''caf%C3%A9`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, unquote

from ...remote.driver import Leased, Outgoing
from ...remote.fields import foreign, message_from_fields, outgoing_to_fields, parse_uint

PLAIN_HEADER_VALUE = re.compile(r"[!-~](?:[ -~]*[!-~])?")
UTF_8 = "UTF-8''"
STORED_EXPIRY = re.compile(rb"\r\nexpires: *(\d+)\r\n")
MESSAGE_ID = "Nats-Msg-Id"
SCHEDULE = "Nats-Schedule"
CONTENT_TYPE = "content-type"
"""The header name that other programs use. It is matched case-insensitively."""


@dataclass(slots=True, eq=False)
class Token:
    """The data needed to settle a NATS lease."""

    reply: str
    """The subject to which acks for this delivery are sent."""
    stream_sequence: int
    """The message's sequence number in its stream."""
    deadline: float
    """The time at which the lease expires, in seconds on the event loop's clock."""
    consumer_sequence: int = 0
    """The number of this delivery among all deliveries of the JetStream consumer."""
    released: bool = False
    """Whether the message has been requeued."""


def encode_headers(outgoing: Outgoing, due: int | None) -> dict[str, str]:
    """Build a message's NATS headers. Pass `due` if the server cannot delay messages."""
    headers: dict[str, str] = {}
    for name, value in outgoing_to_fields(outgoing, due).items():
        if PLAIN_HEADER_VALUE.fullmatch(value):
            headers[name] = value
        else:
            headers[name + "*"] = UTF_8 + quote(value)
    return headers


def payload_size(headers: Mapping[str, str], body: bytes) -> int:
    """Return the message size in bytes, as the server counts it."""
    # The header block is NATS/1.0, one `name: value` line per header, and an empty line.
    return 12 + sum(len(name) + len(value) + 4 for name, value in headers.items()) + len(body)


def decode_message(queue: str, received: Any, deadline: float) -> Leased:
    """Decode a pulled nats-py message into a lease that expires at `deadline`."""
    delivered, stream_sequence, consumer_sequence, left = _delivery_metadata(received)
    token = Token(received.reply, stream_sequence, deadline, consumer_sequence)
    headers = received.headers or {}
    fields = {name: value for name, value in headers.items() if not name.endswith("*")}
    for name in headers.keys() - fields.keys():
        fields[name[:-1]] = unquote(headers[name].removeprefix(UTF_8))
    if "routing_key" not in fields:
        message = _decode_foreign(queue, received.data, headers)
        return Leased(queue, token, message, delivered - 1, left=left)
    expires, due = parse_uint(fields.get("expires")), parse_uint(fields.get("due"))
    message = message_from_fields(fields, received.data, queue)
    return Leased(queue, token, message, delivered - 1, expires, due, left)


def stored_headers(header_block: bytes) -> dict[str, str]:
    """Parse a stored schedule's headers, without those that would prevent publishing it again."""
    fields = (line.partition(":") for line in header_block.decode(errors="replace").split("\r\n"))
    return {
        name: value.strip()
        for name, colon, value in fields
        if colon and (name.startswith(SCHEDULE) or not name.startswith("Nats-"))
    }


def stored_expiry(header_block: bytes) -> int | None:
    """Return the expiry time in the raw headers of a stored message, as `decode_message` would."""
    found = STORED_EXPIRY.search(header_block)
    return parse_uint(found[1].decode()) if found and b"\r\nrouting_key" in header_block else None


def _delivery_metadata(found: Any) -> tuple[int, int, int, int]:
    """Return a message's delivery count, its stream and consumer sequences, and the backlog."""
    parts = found.reply.split(".")
    if len(parts) == 9:  # $JS.ACK.stream.consumer.delivered.stream_seq.consumer_seq.time.pending
        return int(parts[4]), int(parts[5]), int(parts[6]), int(parts[8])
    metadata = found.metadata
    sequence = metadata.sequence
    return metadata.num_delivered, sequence.stream, sequence.consumer, metadata.num_pending


def _decode_foreign(queue: str, body: bytes, headers: Mapping[str, str]) -> Any:
    content_type = None
    others: dict[str, str] = {}
    for name, value in headers.items():
        if name.lower() == CONTENT_TYPE:
            content_type = value
        elif not name.startswith("Nats-"):
            others[name] = value
    message_id = headers.get(MESSAGE_ID)
    return foreign(body, queue, content_type, headers=others or None, message_id=message_id)
