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
import re
import secrets
import string
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from ..driver import Leased, Outgoing
from ..fields import UNREADABLE, fields_of, foreign, message_from_fields, number_in
from ..kombu import envelope_in, envelope_of, is_asked_for

NOT_XML = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
OWN = (
    "content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type",
    "headers",
)  # fmt: skip
"""Properties that get their own attribute. The rest share one, because SQS allows only ten."""
REST = "properties"
LONGEST_DELAY = 900
"""The longest native delay, in seconds (API reference, SendMessage)."""
FIFO_ID = re.compile("[!-~]{1,128}")
VALID = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")
LONGEST_LEASE = 43_200
"""The longest time for which SQS hides a received message, in seconds."""
MARGIN = 10
"""Seconds by which a later request may take longer than the request that received the message."""
FIFO = ".fifo"
GROUP = "default"
"""The message group that Kombu uses for all messages in a FIFO queue."""
VISIBILITY = 1800
"""Kombu's default visibility timeout, in seconds."""
REPLACED = str.maketrans(
    {each: "-" if each == "." else "_" for each in string.punctuation if each not in "-_"}
)
"""Kombu's replacements for characters that are invalid in an SQS name."""


def queue_name(name: str, prefix: str) -> str:
    """Return the SQS name for a queue: at most 80 letters, digits, hyphens and underscores.

    An invalid name is sanitized and gets part of its SHA-256 appended, to keep it unique.
    """
    full = prefix + name
    if VALID.fullmatch(full):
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


def entry_of(outgoing: Outgoing, now: int) -> dict[str, Any]:
    """Encode a message as a SendMessageBatch entry, without the `Id`."""
    due, timing = _timing(outgoing, now, outgoing.message.routing_key or "minibroker")
    fields = fields_of(outgoing, due)
    body, encoding = _text_of(outgoing.message.body)
    if encoding:
        fields["body_encoding"] = encoding
    own = [name for name in OWN if fields.get(name) and not NOT_XML.search(fields[name])]
    texts = {name: fields.pop(name) for name in own}
    texts[REST] = json.dumps(fields)
    attributes = {name: {"DataType": "String", "StringValue": text} for name, text in texts.items()}
    return {"MessageBody": body, "MessageAttributes": attributes, **timing}


def _timing(outgoing: Outgoing, now: int, group: str) -> tuple[int | None, dict[str, Any]]:
    """Return the due time that the client must enforce, and the entry's delay or FIFO group.

    The due time is `None` if SQS can apply the whole delay. Otherwise the message is received early
    and this client hides it again.
    """
    due = now + outgoing.delay
    if outgoing.queue.endswith(FIFO):  # FIFO queues have no per-message delay
        if outgoing.delay:  # use its own group, so that it does not block other messages
            return due, {"MessageGroupId": secrets.token_hex(16)}
        return None, {"MessageGroupId": fifo_id(group)}
    seconds = -(-outgoing.delay // 1000)
    if seconds > LONGEST_DELAY:
        return due, {"DelaySeconds": LONGEST_DELAY}
    return None, {"DelaySeconds": seconds} if seconds else {}


def _text_of(body: bytes) -> tuple[str, str]:
    """Return a body as SQS text, and the name of the encoding used (empty if unchanged)."""
    with suppress(UnicodeDecodeError):
        text = body.decode()
        if not NOT_XML.search(text):
            return (text, "") if text else (" ", "empty")
    return base64.b64encode(body).decode(), "base64"


def leased_of(queue: str, found: dict[str, Any]) -> Leased:
    """Decode one message from a ReceiveMessage response."""
    attributes = {
        name: value.get("StringValue", value.get("BinaryValue", ""))
        for name, value in found.get("MessageAttributes", {}).items()
    }
    said = found.get("Attributes", {})
    count = int(said.get("ApproximateReceiveCount", 1)) - 1
    first = number_in(said.get("ApproximateFirstReceiveTimestamp"))
    token, text = found["ReceiptHandle"], found["Body"]
    fields = _fields(attributes.pop(REST, ""))
    if fields is None:  # written by another program
        envelope = envelope_at(text, queue)
        if envelope is not None:
            count = max(count - looks_before(envelope.due, first), envelope.deliveries)
            return envelope._replace(token=token, deliveries=count)
        kind = "application/json" if text[:1] in {"{", "["} else "text/plain"
        values = {"headers": attributes or None, "message_id": found.get("MessageId")}
        return Leased(queue, token, foreign(text.encode(), queue, kind, **values), count)
    fields |= attributes
    encoding = fields.pop("body_encoding", "")
    body = b"" if encoding == "empty" else text.encode()
    if encoding == "base64":
        with suppress(ValueError):  # another program may have mislabeled the body
            body = base64.b64decode(body, validate=True)
    expires, due = number_in(fields.pop("expires", None)), number_in(fields.pop("due", None))
    count = max(count - looks_before(due, first), 0)
    return Leased(queue, token, message_from_fields(fields, body, queue), count, expires, due)


def _fields(text: str) -> dict[str, str] | None:
    try:
        found = json.loads(text)
    except UNREADABLE:
        return None
    is_ours = isinstance(found, dict) and all(isinstance(each, str) for each in found.values())
    return found if is_ours else None


class Receipt(NamedTuple):
    """The data needed to settle an SQS lease."""

    handle: str
    ends: float
    """The monotonic time after which the lease can no longer be renewed."""

    @classmethod
    def of(cls, handle: str, received: float) -> Receipt:
        """Create the receipt for a message requested at the monotonic time `received`."""
        return cls(handle, received + LONGEST_LEASE - MARGIN)

    def seconds(self, wanted: float, now: float) -> int:
        """Return the `wanted` visibility timeout, capped at the time that SQS still allows."""
        return max(int(min(wanted, self.ends - now)), 0)


def looks_before(due: int | None, first: int | None) -> int:
    """Estimate how often a message was received before it was due, and hidden again.

    `first` is the time of the first receive. Times are in milliseconds since the epoch.
    """
    if due is None or first is None or first >= due:
        return 0
    return -(-(due - first) // ((LONGEST_LEASE - MARGIN) * 1000))


def envelope_at(text: str, queue: str) -> Leased | None:
    """Decode a body as a plain or base64 Kombu envelope. Returns `None` if it is neither."""
    found = envelope_in(text, queue)
    if found is not None or not text.startswith("ey"):  # "ey" starts the base64 of `{"`
        return found
    try:
        return envelope_in(base64.b64decode(text, validate=True), queue)
    except ValueError:
        return None


class KombuForm(NamedTuple):
    """The message format and queue naming used with `envelope="kombu"`."""

    as_base64: bool = True
    """Kombu's `sqs_base64_encoding` option."""
    visibility: int = VISIBILITY
    """The visibility timeout of new queues, in seconds: Kombu's `visibility_timeout` option. It
    applies to Kombu consumers, which do not renew it.
    """

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> KombuForm | None:
        """Read the transport options. Returns `None` unless they contain `envelope="kombu"`."""
        if not is_asked_for(options):
            return None
        visibility = int(options.get("visibility_timeout") or VISIBILITY)
        return cls(bool(options.get("sqs_base64_encoding", True)), visibility)

    def queue_name(self, name: str, prefix: str) -> str:
        """Return the name that Kombu uses for a queue. SQS rejects it if it is invalid."""
        stem = name.removesuffix(FIFO)
        return (prefix + stem).translate(REPLACED) + name[len(stem) :]

    def entry_of(self, outgoing: Outgoing, now: int) -> dict[str, Any]:
        """Encode a message as a SendMessageBatch entry in Kombu's format, without the `Id`."""
        due, timing = _timing(outgoing, now, GROUP)
        text = envelope_of(outgoing.message, outgoing.expires, due)
        body = base64.b64encode(text.encode()).decode() if self.as_base64 else text
        return {"MessageBody": body, "MessageAttributes": {}, **timing}
