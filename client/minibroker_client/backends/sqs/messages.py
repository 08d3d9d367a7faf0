"""The SQS message format: a text body and up to ten attributes.

A body that is valid XML text is sent unchanged, so that other programs can read it. Any other body
is base64-encoded. Source: Amazon SQS Developer Guide, "message metadata"; API reference for
SendMessage. Kombu sends its envelope as base64 by default, without attributes. Source: observed
behaviour of kombu 5.7, `kombu.transport.SQS`.

SQS hides a message for at most 12 hours after it was received, however often the visibility timeout
is changed. Requesting more than the remaining time is an error; SQS does not shorten the request.
Source: the developer guide, "visibility timeout"; API reference for ChangeMessageVisibility.
"""

from __future__ import annotations

import base64
import hashlib
import json
import math
import re
import secrets
import string
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from minibroker.model.message import Message

from ...remote.driver import MIB, Leased, Outgoing
from ...remote.fields import (
    FIELD_NAMES,
    PARSE_ERRORS,
    foreign,
    guess_content_type,
    message_from_fields,
    outgoing_to_fields,
    parse_time,
    parse_uint,
)
from ...settings.message_groups import GROUP_HEADER
from ...settings.sqs_arguments import ATTRIBUTES_HEADER
from ..kombu.envelope import decode_envelope, encode_envelope, uses_kombu_envelope

NOT_XML = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
ATTRIBUTE_PROPERTIES = (
    "content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type",
    "headers",
)  # fmt: skip
"""Properties that get their own attribute. The rest share one, because SQS allows only ten."""
SHARED_ATTRIBUTE = "properties"
COPY_ATTRIBUTE = "minibroker-copy"
"""The attribute of a message that replaces another: its delivery count and its first SQS ID."""
COPY_VALUE = re.compile(r"([0-9]{1,19}) (\S+)")
SHARED_FIELDS = FIELD_NAMES | {"body_encoding"}
USER_ATTRIBUTES = "user_attributes"
"""The shared field that lists the names of the publisher's own attributes."""
MAX_ATTRIBUTES = 10
MAX_BATCH_SIZE = 10
"""The maximum number of messages per request."""
RETENTION = 1_209_600
"""The retention period of new queues, in seconds: 14 days, the SQS maximum."""
MAX_DELAY = 900
"""The longest native delay, in seconds (API reference, SendMessage)."""
FIFO_ID = re.compile("[!-~]{1,128}")
VALID_QUEUE_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")
MAX_VISIBILITY_TIMEOUT = 43_200
"""The longest time for which SQS hides a received message, in seconds."""
VISIBILITY_MARGIN = 10
"""Seconds by which a later request may take longer than the request that received the message."""
FIFO = ".fifo"
KOMBU_MESSAGE_GROUP = "default"
"""The message group that Kombu uses for all messages in a FIFO queue."""
KOMBU_VISIBILITY_TIMEOUT = 1800
"""Kombu's default visibility timeout, in seconds."""
KOMBU_NAME_TRANSLATION = str.maketrans(
    {each: "-" if each == "." else "_" for each in string.punctuation if each not in "-_"}
)
"""Kombu's replacements for characters that are invalid in an SQS name."""
MAX_BATCH_BYTES = MIB
"""The maximum total size of the messages in one request, in bytes."""


def queue_name(name: str, prefix: str) -> str:
    """Return the SQS name for a queue: at most 80 letters, digits, hyphens and underscores.

    An invalid name is sanitized and gets part of its SHA-256 appended, to keep it unique.
    """
    full = prefix + name
    if VALID_QUEUE_NAME.fullmatch(full):
        return full
    suffix = FIFO if name.endswith(FIFO) else ""
    digest = hashlib.sha256(full.encode()).hexdigest()[:10]
    readable = re.sub(r"[^A-Za-z0-9_-]", "-", full.removesuffix(suffix))
    return f"{readable[: 64 - len(suffix)]}-{digest}{suffix}"


def fifo_id(text: str) -> str:
    """Return `text` if it is a valid group or deduplication ID, and otherwise its SHA-256.

    A valid ID has up to 128 letters, digits and punctuation marks (API reference, SendMessage).
    """
    if FIFO_ID.fullmatch(text):
        return text
    return hashlib.sha256(text.encode()).hexdigest()


def encode_entry(
    outgoing: Outgoing, now: int, user_attributes: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """Encode a message as a SendMessageBatch entry, without the `Id`.

    If the publisher's attributes leave no room for the properties, the body is a Kombu envelope,
    which every consumer can read.
    """
    attributes = dict(user_attributes or ())
    due, timing = _timing(outgoing, now, outgoing.message.routing_key or "minibroker")
    if len(attributes) >= MAX_ATTRIBUTES or SHARED_ATTRIBUTE in attributes:
        body = encode_envelope(outgoing.message, outgoing.expires, due)
        return {"MessageBody": body, "MessageAttributes": attributes, **timing}
    fields = outgoing_to_fields(outgoing, due)
    if attributes:
        fields[USER_ATTRIBUTES] = " ".join(attributes)
    body, encoding = _encode_body(outgoing.message.body)
    if encoding:
        fields["body_encoding"] = encoding
    own = [
        name
        for name in ATTRIBUTE_PROPERTIES
        if fields.get(name) and name not in attributes and not NOT_XML.search(fields[name])
    ]
    room = max(MAX_ATTRIBUTES - len(attributes) - len((SHARED_ATTRIBUTE, COPY_ATTRIBUTE)), 0)
    texts = {name: fields.pop(name) for name in own[:room]}
    texts[SHARED_ATTRIBUTE] = json.dumps(fields)
    attributes |= {
        name: {"DataType": "String", "StringValue": text} for name, text in texts.items()
    }
    return {"MessageBody": body, "MessageAttributes": attributes, **timing}


def _timing(outgoing: Outgoing, now: int, fifo_group: str) -> tuple[int | None, dict[str, Any]]:
    """Return the due time that the client must enforce, and the entry's delay and group.

    The due time is `None` if SQS can apply the whole delay. Otherwise the message is received early
    and this client hides it again.
    """
    due = now + outgoing.delay
    group = outgoing.message.headers.get(GROUP_HEADER)
    if outgoing.queue.endswith(FIFO):  # FIFO queues have no per-message delay
        if outgoing.delay:  # use its own group, so that it does not block other messages
            return due, {"MessageGroupId": secrets.token_hex(16)}
        return None, {"MessageGroupId": fifo_id(str(group or fifo_group))}
    tenant = {"MessageGroupId": fifo_id(str(group))} if group else {}
    seconds = -(-outgoing.delay // 1000)
    if seconds > MAX_DELAY:
        return due, {"DelaySeconds": MAX_DELAY, **tenant}
    return None, {"DelaySeconds": seconds, **tenant} if seconds else tenant


def _encode_body(body: bytes) -> tuple[str, str]:
    """Return a body as SQS text, and the name of the encoding used (empty if unchanged)."""
    with suppress(UnicodeDecodeError):
        text = body.decode()
        if not NOT_XML.search(text):
            return (text, "") if text else (" ", "empty")
    return base64.b64encode(body).decode(), "base64"


def decode_message(queue: str, found: dict[str, Any]) -> Leased:
    """Decode one message from a ReceiveMessage response."""
    attributes = dict(found.get("MessageAttributes", ()))
    system_attributes = found.get("Attributes", {})
    count = int(system_attributes.get("ApproximateReceiveCount", 1)) - 1
    first_id = found.get("MessageId")
    if copied := COPY_VALUE.fullmatch(_string_value(attributes, COPY_ATTRIBUTE)):
        count, first_id = count + int(copied[1]), copied[2]
        del attributes[COPY_ATTRIBUTE]
    leased = _decode_content(queue, found["Body"], attributes, first_id)
    first = parse_uint(system_attributes.get("ApproximateFirstReceiveTimestamp"))
    count = max(count - early_receives(leased.due, first), leased.deliveries)
    return leased._replace(token=found["ReceiptHandle"], deliveries=count)


def _decode_content(
    queue: str, text: str, attributes: dict[str, Any], sqs_id: str | None
) -> Leased:
    """Decode a message of this client, of Kombu or of another program. The lease has no token."""
    fields = _parse_fields(_string_value(attributes, SHARED_ATTRIBUTE))
    if "routing_key" not in (fields or ()) and (envelope := parse_envelope(text, queue)):
        _add_attributes_header(envelope.message, attributes)
        return envelope
    if fields is not None:
        del attributes[SHARED_ATTRIBUTE]
        return _decode_native(queue, text, fields, attributes)
    headers = {
        name: value.get("StringValue", value.get("BinaryValue", ""))
        for name, value in attributes.items()
    }
    kind = guess_content_type(text)
    message = foreign(text.encode(), queue, kind, headers=headers or None, message_id=sqs_id)
    return Leased(queue, None, message, 0)


def _decode_native(
    queue: str, text: str, fields: dict[str, str], attributes: dict[str, Any]
) -> Leased:
    for name in SHARED_FIELDS.intersection(attributes) - {*fields.get(USER_ATTRIBUTES, "").split()}:
        if "StringValue" in attributes[name]:
            fields[name] = attributes.pop(name)["StringValue"]
    encoding = fields.pop("body_encoding", "")
    body = b"" if encoding == "empty" else text.encode()
    if encoding == "base64":
        with suppress(ValueError):  # another program may have mislabeled the body
            body = base64.b64decode(body, validate=True)
    message = message_from_fields(fields, body, queue)
    _add_attributes_header(message, attributes)
    return Leased(queue, None, message, 0, parse_time(fields, "expires"), parse_time(fields, "due"))


def _string_value(attributes: Mapping[str, Any], name: str) -> str:
    return str(attributes.get(name, {}).get("StringValue", ""))


def _add_attributes_header(message: Message, attributes: Mapping[str, Any]) -> None:
    if attributes:
        headers = {**message.headers, ATTRIBUTES_HEADER: _sendable(attributes)}
        message.properties = message.properties.replace(headers=headers)


def _sendable(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Copy received attributes without the list values, which SQS does not implement."""
    return {
        name: {
            key: value[key] for key in ("DataType", "StringValue", "BinaryValue") if key in value
        }
        for name, value in attributes.items()
    }


def remaining_delay(lease: Leased, now: int) -> int:
    """Return the milliseconds until a received message is due, or 0 if it is due."""
    return 0 if lease.due is None else max(lease.due - now, 0)


def encode_copy(lease: Leased, now: int) -> dict[str, Any]:
    """Encode a received message, with its delivery count and delay, as a SendMessageBatch entry."""
    found = lease.token.source
    attributes = _sendable(found.get("MessageAttributes", {}))
    first_id = _string_value(attributes, COPY_ATTRIBUTE).partition(" ")[2]
    text = f"{lease.deliveries} {first_id or found['MessageId']}"
    attributes[COPY_ATTRIBUTE] = {"DataType": "String", "StringValue": text}
    delay = min(-(-remaining_delay(lease, now) // 1000), MAX_DELAY)
    entry = {"MessageBody": found["Body"], "MessageAttributes": attributes, "DelaySeconds": delay}
    system_attributes = found.get("Attributes", {})
    if group := system_attributes.get("MessageGroupId"):
        entry["MessageGroupId"] = group
    if trace := system_attributes.get("AWSTraceHeader"):
        value = {"DataType": "String", "StringValue": trace}
        entry["MessageSystemAttributes"] = {"AWSTraceHeader": value}
    return entry


def _parse_fields(text: str) -> dict[str, str] | None:
    try:
        found = json.loads(text)
    except PARSE_ERRORS:
        return None
    if not isinstance(found, dict) or not all(isinstance(each, str) for each in found.values()):
        return None
    return found if "routing_key" in found or found.keys() <= SHARED_FIELDS else None


class Receipt(NamedTuple):
    """The data needed to settle an SQS lease."""

    handle: str
    deadline: float
    """The monotonic time after which the lease can no longer be renewed."""
    source: Any = None
    """The message as ReceiveMessage returned it."""
    delivery_info: Mapping[str, Any] | None = None
    """Additional entries for the consumer's `Message.delivery_info`."""

    @classmethod
    def create(cls, handle: str, received: float, source: Any = None) -> Receipt:
        """Create the receipt for a message requested at the monotonic time `received`."""
        return cls(handle, received + MAX_VISIBILITY_TIMEOUT - VISIBILITY_MARGIN, source)

    def visibility_timeout(self, wanted: float, now: float) -> int:
        """Return the `wanted` visibility timeout, capped at the time that SQS still allows."""
        return max(int(min(math.ceil(wanted), self.deadline - now)), 0)


def early_receives(due: int | None, first: int | None) -> int:
    """Estimate how often a message was received before it was due, and hidden again.

    `first` is the time of the first receive. Times are in milliseconds since the epoch.
    """
    if due is None or first is None or first >= due:
        return 0
    return -(-(due - first) // ((MAX_VISIBILITY_TIMEOUT - VISIBILITY_MARGIN) * 1000))


def parse_envelope(text: str, queue: str) -> Leased | None:
    """Decode a body as a plain or base64 Kombu envelope. Returns `None` if it is neither."""
    found = decode_envelope(text, queue)
    if found is not None or not text.startswith("ey"):  # "ey" starts the base64 of `{"`
        return found
    try:
        return decode_envelope(base64.b64decode(text, validate=True), queue)
    except ValueError:
        return None


class KombuFormat(NamedTuple):
    """The message format and queue naming used with `envelope="kombu"`."""

    as_base64: bool = True
    """Kombu's `sqs_base64_encoding` option."""
    visibility: int = KOMBU_VISIBILITY_TIMEOUT
    """The visibility timeout of new queues, in seconds: Kombu's `visibility_timeout` option. It
    applies to Kombu consumers, which do not renew it.
    """

    @classmethod
    def from_options(cls, options: Mapping[str, Any]) -> KombuFormat | None:
        """Read the transport options. Returns `None` unless they contain `envelope="kombu"`."""
        if not uses_kombu_envelope(options):
            return None
        visibility = int(options.get("visibility_timeout") or KOMBU_VISIBILITY_TIMEOUT)
        return cls(bool(options.get("sqs_base64_encoding", True)), visibility)

    def queue_name(self, name: str, prefix: str) -> str:
        """Return the name that Kombu uses for a queue. SQS rejects it if it is invalid."""
        stem = name.removesuffix(FIFO)
        return (prefix + stem).translate(KOMBU_NAME_TRANSLATION) + name[len(stem) :]

    def encode_entry(
        self, outgoing: Outgoing, now: int, user_attributes: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        """Encode a message as a SendMessageBatch entry in Kombu's format, without the `Id`."""
        due, timing = _timing(outgoing, now, KOMBU_MESSAGE_GROUP)
        text = encode_envelope(outgoing.message, outgoing.expires, due)
        body = base64.b64encode(text.encode()).decode() if self.as_base64 else text
        return {"MessageBody": body, "MessageAttributes": dict(user_attributes or ()), **timing}


def entry_size(entry: dict[str, Any]) -> int:
    """Return the size of a message and its attributes in bytes, as SQS counts it."""
    size = len(entry["MessageBody"].encode())
    for name, value in entry["MessageAttributes"].items():
        data = value.get("BinaryValue") or value.get("StringValue", "").encode()
        size += len(name) + len(value["DataType"]) + len(data)
    return size


def split_into_batches(entries: list[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Split entries into batches within the count and size limits of one request."""
    batch: list[dict[str, Any]] = []
    size = 0
    for entry in entries:
        more = entry_size(entry)
        if batch and (len(batch) == MAX_BATCH_SIZE or size + more > MAX_BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(entry)
        size += more
    if batch:
        yield batch
