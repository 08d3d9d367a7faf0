"""Messages as a test sees them: published, in a queue, or given up."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ...model.message import Message
from ...model.naming import exchange_name
from ...model.queues import BaseQueue, Entry, Queue
from ...model.queues.ready import TwoLevels
from ...model.queues.stream import Stream
from ...wire.properties import Properties
from ..texts import requeued_text, shown

UNSAFE = {"application/x-python-serialize"}
"""Decoding these runs code that the sender chose: their bodies stay bytes."""


def decoded(body: bytes, properties: Properties) -> object:
    """The body as a value: text, what JSON, msgpack or YAML says, or the bytes themselves.

    A body that says it is compressed (the header `compression`) is decompressed first. Bytes come
    back for content types that are not known, and for what is not what it says it is.
    """
    content_type = properties.content_type
    packed = (properties.headers or {}).get("compression")
    if content_type is None and packed is None:
        return body
    from minibroker_client import compression, serialization  # noqa: PLC0415 -- bytes need neither
    from minibroker_client.exceptions import SerializationError  # noqa: PLC0415 -- as above

    encoding = properties.content_encoding
    try:
        plain = compression.decompress(body, packed) if isinstance(packed, str) else body
        if content_type is None or content_type in UNSAFE:
            return plain
        kind, _, parameters = map(str.strip, content_type.lower().partition(";"))
        if kind.startswith("text/"):
            charset = parameters.partition("charset=")[2].partition(";")[0].strip('"')
            return plain.decode(encoding or charset or "utf-8")
        is_json = kind == "application/json" or kind.endswith("+json")
        if is_json and content_type not in serialization.registry.type_to_name:
            content_type = "application/json"
        return serialization.loads(plain, content_type, encoding or "binary", accept=[content_type])
    except (SerializationError, ValueError, LookupError):
        return body


class MessageView:
    """A message: `body` is decoded by its content type, `raw` is what was published."""

    __slots__ = ("_body", "message")

    def __init__(self, message: Message) -> None:
        self.message = message

    @property
    def raw(self) -> bytes:
        """The body, in bytes."""
        return self.message.body

    @property
    def body(self) -> object:
        """The body as a value; see `decoded`."""
        if not hasattr(self, "_body"):
            self._body: object = decoded(self.message.body, self.message.properties)
        return self._body

    @property
    def exchange(self) -> str:
        """The exchange that it was published to; empty for the default exchange."""
        return self.message.exchange

    @property
    def routing_key(self) -> str:
        """Its routing key."""
        return self.message.routing_key

    @property
    def properties(self) -> Properties:
        """Its properties; see `Properties.as_dict`."""
        return self.message.properties

    @property
    def headers(self) -> Mapping[str, object]:
        """The headers, empty when there are none."""
        return self.message.headers

    @property
    def message_id(self) -> str | None:
        """The property of that name."""
        return self.message.properties.message_id

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self}>"

    def __str__(self) -> str:
        where = f"exchange {self.exchange!r}" if self.exchange else "default exchange"
        return f"{where}, routing key {self.routing_key!r}: {shown(self.body)}"


@dataclass(slots=True, eq=False, repr=False)
class PublishedMessage(MessageView):
    """A message that was published: also where it went, and who published it."""

    message: Message
    time: int
    """When, in milliseconds since the epoch, by the broker's clock."""
    vhost: str
    queues: tuple[str, ...]
    """The queues that it was routed to and that took it."""
    held: bool
    """Whether an exchange holds it for later."""
    mandatory: bool
    """Whether it was to come back if no queue takes it."""
    heard: bool
    """Whether its publisher hears what became of it: by a confirm, or a commit."""
    by: str
    """Which channel of which connection."""
    refusals: dict[str, str] = field(default_factory=dict)
    """The queues that it was routed to and is not in, each with why, in words."""

    @property
    def refused(self) -> tuple[str, ...]:
        """The queues that it was routed to and that did not take it: they were full, or a fault of
        the test was at work.
        """
        return tuple(self.refusals)

    @property
    def unroutable(self) -> bool:
        """Whether no queue was there for it."""
        return not self.queues and not self.refusals and not self.held


@dataclass(slots=True, eq=False, repr=False)
class QueuedMessage(MessageView):
    """A message in a queue, where it stays."""

    message: Message
    redelivered: bool
    """Whether it was handed out before."""
    expires: int | None = None
    """When it expires, in milliseconds since the epoch; None for never."""
    requeued: int | None = None
    """How often it was given back to a queue, as far as that is known."""

    def __str__(self) -> str:
        return f"{MessageView.__str__(self)}{requeued_text(self.requeued or 0)}"


@dataclass(slots=True, eq=False, repr=False)
class DeadMessage(MessageView):
    """A message that a queue gave up, for one of the reasons of `x-death`; as it was in there."""

    message: Message
    time: int
    vhost: str
    queue: str
    """The queue that gave it up."""
    reason: str
    """`rejected`, `expired`, `maxlen` or `delivery_limit`."""
    letter: Message | None = None
    """As it travelled on; None when there was no dead-letter exchange."""
    to: tuple[str, ...] = ()
    """The queues that its dead letter came to."""
    refusals: dict[str, str] = field(default_factory=dict)
    """As of `PublishedMessage`."""
    cycle: tuple[str, ...] = ()
    """Those that it was routed to and may not enter: it came from there, and nobody rejected it."""
    held: bool = False
    """Whether an exchange holds it for later."""
    wanted: str | None = None
    """The dead-letter exchange that the queue asks for; None when it asks for none."""
    number: int = 0
    """Grows from one to the next."""

    @property
    def dead_lettered(self) -> bool:
        """Whether it travelled on, rather than being dropped."""
        return self.letter is not None

    def __str__(self) -> str:
        return f"queue {self.queue!r} ({self.reason}, {self._fate()}): {shown(self.body)}"

    def _fate(self) -> str:
        letter, wanted = self.letter, self.wanted
        if letter is None:
            missing = "dead-letter exchange" if wanted is None else exchange_name(wanted)
            return f"dropped as there is no {missing}"
        refused = "".join(f"; {why}" for why in self.refusals.values())
        if self.to:
            return f"dead-lettered to {', '.join(map(repr, self.to))}{refused}"
        by = f"{exchange_name(letter.exchange)} with routing key {letter.routing_key!r}"
        return f"dead-lettered by {by} to no queue{refused}"


def ready_entries(queue: BaseQueue) -> list[Entry]:
    """What is ready, in the order in which it goes out; of a stream everything that it has."""
    if isinstance(queue, Queue):
        return _in_turns(queue.ready) if isinstance(queue.ready, TwoLevels) else list(queue.ready)
    if isinstance(queue, Stream):
        offsets = queue.offsets
        return [offsets.at(offset) for offset in range(offsets.first, offsets.next)]
    return []


def _in_turns(ready: TwoLevels) -> list[Entry]:
    """The two priorities of a quorum queue take turns, behind what has come back."""
    entries, back = list(ready), len(ready.returned or ())
    copy = TwoLevels()
    copy.turn = ready.turn
    for entry in entries[back:]:
        copy.append(entry)
    return [*entries[:back], *iter(copy.take, None)]


def original_of(entry: Entry) -> Message:
    """The message of an entry as it was published, without what delivering it added.

    A stream adds the offset to each delivery, and knows the message for as long as it has it.
    """
    queue = entry.queue
    if isinstance(queue, Stream) and queue.offsets.first <= entry.seq < queue.offsets.next:
        return queue.offsets.at(entry.seq).message
    return queue.original(entry)
