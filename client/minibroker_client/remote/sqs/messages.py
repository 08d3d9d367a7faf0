"""A message as SQS carries it: a text, and up to ten attributes.

A body of text that XML can carry stays as it is, so that others read it; another one is base64.
Source: Amazon SQS Developer Guide, "message metadata"; API reference of SendMessage. Kombu writes
its envelope as base64 unless it is told not to, and no attributes. Source: kombu 5.7,
`kombu.transport.SQS`, by running it.

SQS hides a message for 12 hours from when it was received, however often that is changed; a longer
time than is left is an error there, not a shorter time. Source: the guide, "visibility timeout";
API reference of ChangeMessageVisibility.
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
from ..fields import UNREADABLE, fields_of, foreign, message_of, number_in
from ..kombu import envelope_in, envelope_of, is_asked_for

NOT_XML = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
OWN = (
    "content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type",
    "headers",
)  # fmt: skip
"""Properties with attributes of their own; the rare ones share one, as there may be ten at most."""
REST = "properties"
LONGEST_DELAY = 900
"""Seconds (API reference, SendMessage)."""
FIFO_ID = re.compile("[!-~]{1,128}")
VALID = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")
LONGEST_LEASE = 43_200
"""Seconds."""
MARGIN = 10
"""Seconds by which requests may take longer than the one that received the message."""
FIFO = ".fifo"
GROUP = "default"
"""That of all of Kombu's messages in a queue that keeps the order."""
VISIBILITY = 1800
"""Seconds that Kombu asks for unless it is told otherwise."""
REPLACED = str.maketrans(
    {each: "-" if each == "." else "_" for each in string.punctuation if each not in "-_"}
)
"""What Kombu makes of the characters that a name of SQS may not have."""


def queue_name(name: str, prefix: str) -> str:
    """The name of a queue in SQS: letters, digits, hyphens and underscores, 80 at most.

    A name that does not fit is made to, with a part of its SHA-256 so that no two become one.
    """
    full = prefix + name
    if VALID.fullmatch(full):
        return full
    suffix = FIFO if name.endswith(FIFO) else ""
    digest = hashlib.sha256(full.encode()).hexdigest()[:10]
    readable = re.sub(r"[^A-Za-z0-9_-]", "-", full.removesuffix(suffix))
    return f"{readable[: 64 - len(suffix)]}-{digest}{suffix}"


def fifo_id(text: str) -> str:
    """A text as SQS takes it for a group or a deduplication id; what does not fit is its SHA-256.

    Up to 128 letters, digits and punctuation (API reference, SendMessage).
    """
    if FIFO_ID.fullmatch(text):
        return text
    return hashlib.sha256(text.encode()).hexdigest()


def entry_of(outgoing: Outgoing, now: int) -> dict[str, Any]:
    """What SendMessageBatch takes for a message, without its id."""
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
    """When a message is due if SQS cannot hold it back until then, and its delay or FIFO group.

    Such a message comes too early, and this client hides it again.
    """
    due = now + outgoing.delay
    if outgoing.queue.endswith(FIFO):  # which has no delay for a single message
        if outgoing.delay:  # others of its group would wait for it
            return due, {"MessageGroupId": secrets.token_hex(16)}
        return None, {"MessageGroupId": fifo_id(group)}
    seconds = -(-outgoing.delay // 1000)
    if seconds > LONGEST_DELAY:
        return due, {"DelaySeconds": LONGEST_DELAY}
    return None, {"DelaySeconds": seconds} if seconds else {}


def _text_of(body: bytes) -> tuple[str, str]:
    """A body as text, and how that was made of it."""
    with suppress(UnicodeDecodeError):
        text = body.decode()
        if not NOT_XML.search(text):
            return (text, "") if text else (" ", "empty")
    return base64.b64encode(body).decode(), "base64"


def leased_of(queue: str, found: dict[str, Any]) -> Leased:
    """What ReceiveMessage answered for a message."""
    attributes = {
        name: value.get("StringValue", value.get("BinaryValue", ""))
        for name, value in found.get("MessageAttributes", {}).items()
    }
    said = found.get("Attributes", {})
    count = int(said.get("ApproximateReceiveCount", 1)) - 1
    first = number_in(said.get("ApproximateFirstReceiveTimestamp"))
    token, text = found["ReceiptHandle"], found["Body"]
    fields = _fields(attributes.pop(REST, ""))
    if fields is None:  # of another program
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
        with suppress(ValueError):  # it is another program's that only says so
            body = base64.b64decode(body, validate=True)
    expires, due = number_in(fields.pop("expires", None)), number_in(fields.pop("due", None))
    count = max(count - looks_before(due, first), 0)
    return Leased(queue, token, message_of(fields, body, queue), count, expires, due)


def _fields(text: str) -> dict[str, str] | None:
    try:
        found = json.loads(text)
    except UNREADABLE:
        return None
    is_ours = isinstance(found, dict) and all(isinstance(each, str) for each in found.values())
    return found if is_ours else None


class Receipt(NamedTuple):
    """What a lease is settled by."""

    handle: str
    ends: float
    """When it can be renewed no more, by this process' monotonic clock."""

    @classmethod
    def of(cls, handle: str, received: float) -> Receipt:
        """That of a message which was asked for at that time."""
        return cls(handle, received + LONGEST_LEASE - MARGIN)

    def seconds(self, wanted: float, now: float) -> int:
        """For how many of the wanted seconds the message can be hidden."""
        return max(int(min(wanted, self.ends - now)), 0)


def looks_before(due: int | None, first: int | None) -> int:
    """How often a message was received only to be hidden again, as it was not due.

    `first` is when it was received first. Times are milliseconds since the epoch.
    """
    if due is None or first is None or first >= due:
        return 0
    return -(-(due - first) // ((LONGEST_LEASE - MARGIN) * 1000))


def envelope_at(text: str, queue: str) -> Leased | None:
    """The envelope that a text of a message is, as base64 or as it is; None where it is none."""
    found = envelope_in(text, queue)
    if found is not None or not text.startswith("ey"):  # which is how base64 of `{"` begins
        return found
    try:
        return envelope_in(base64.b64decode(text, validate=True), queue)
    except ValueError:
        return None


class KombuForm(NamedTuple):
    """How messages are written and queues are named with `envelope="kombu"`."""

    as_base64: bool = True
    """Kombu's option `sqs_base64_encoding`."""
    visibility: int = VISIBILITY
    """Seconds for which a queue that is made hides what a program of Kombu's has received, which
    renews nothing: Kombu's option `visibility_timeout`."""

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> KombuForm | None:
        """That of the transport options; None without `envelope="kombu"`."""
        if not is_asked_for(options):
            return None
        visibility = int(options.get("visibility_timeout") or VISIBILITY)
        return cls(bool(options.get("sqs_base64_encoding", True)), visibility)

    def queue_name(self, name: str, prefix: str) -> str:
        """The name that Kombu gives a queue; SQS says so if it is no good one."""
        stem = name.removesuffix(FIFO)
        return (prefix + stem).translate(REPLACED) + name[len(stem) :]

    def entry_of(self, outgoing: Outgoing, now: int) -> dict[str, Any]:
        """What SendMessageBatch takes for a message, without its id."""
        due, timing = _timing(outgoing, now, GROUP)
        text = envelope_of(outgoing.message, outgoing.expires, due)
        body = base64.b64encode(text.encode()).decode() if self.as_base64 else text
        return {"MessageBody": body, "MessageAttributes": {}, **timing}
