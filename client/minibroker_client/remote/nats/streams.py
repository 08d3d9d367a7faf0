"""Queues in NATS: a work queue stream each, with one durable consumer. Runs in an event loop.

Any text makes a name there, and no two texts make the same one. Letters, digits, `-`, `_` and `~`
stay as they are, everything else is percent-encoded as in URLs: the queue `a b.c` of the prefix
`minibroker` has the subject `minibroker.a%20b%2Ec` and the stream `minibroker+a%20b%2Ec`. Source:
docs.nats.io, "Subject-Based Messaging" and "Naming Streams".
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple
from urllib.parse import quote

from ..deduplication import name_of
from ..driver import Outgoing, Refused
from ..shared import wall_clock
from .messages import MESSAGE_ID, headers_of, size_of
from .pulls import CONSUMER
from .wire import NO_RESPONDERS, APIError, Question, Wire, read, status_of

LONGEST = 200
"""Characters of a stream's name: servers take 255, and make a directory of it."""
NOT_NOW = frozenset({10002, 10008, 10023, 10028, 10047, 10077})
"""The errors of a cluster that is not there for now, and of an account, a server, its memory, its
disk and a stream that have no room. Source: nats-server, server/errors.json."""
PAUSES = (0.1, 0.25, 0.5, 1.0)
"""Seconds in which a stream may find a new leader."""


class Names(NamedTuple):
    """What the parts of one queue are called in NATS."""

    stream: str
    subject: str
    """Where others publish to."""
    later: str
    """With one more token, where messages wait until their time has come."""


def _encoded(text: str) -> str:
    # A token may be neither empty nor have dots in it.
    return quote(text, safe="").replace(".", "%2E") or "%"


def names_of(queue: str, prefix: str) -> Names:
    """The names of a queue."""
    first, second = _encoded(prefix), _encoded(queue)
    stream = f"{first}+{second}"
    if len(stream) > LONGEST:
        digest = hashlib.sha256(stream.encode()).hexdigest()[:32]
        stream = f"{stream[: LONGEST - 33]}+{digest}"  # two plus signs: no other has that
    return Names(stream, f"{first}.{second}", f"{first}.{second}.later")


def bucket_name(prefix: str) -> str:
    """The name of the bucket of a prefix: NATS takes letters, digits, `-` and `_` only."""
    return re.sub(r"[^A-Za-z0-9-]", lambda found: f"_{ord(found[0]):X}_", prefix) + "-facts"


@dataclass(slots=True, eq=False)
class Stream:
    """A queue in NATS."""

    names: Names
    known: bool = False
    """Whether stream and consumer have been found there."""
    holds: bool = False
    """Whether the stream holds messages back until they are due."""
    kept: int = 0
    """For how many milliseconds it keeps a message; 0: for ever."""


class Streams:
    """The queues of one prefix. Only `of` and `forget` are for any thread."""

    def __init__(
        self, wire: Wire, prefix: str, lease_seconds: float, options: Mapping[str, Any]
    ) -> None:
        """`options` are those of `NatsDriver`."""
        self._wire = wire
        self._prefix = prefix
        self._lease_seconds = lease_seconds
        self.replicas = int(options.get("replicas", 1))
        self.max_bytes = int(options.get("max_bytes", 0))
        """Each stream has room for so many bytes; 0: for as much as the server has."""
        self.deduplicates = bool(options.get("deduplicate", False))
        self._streams: dict[str, Stream] = {}

    def of(self, queue: str) -> Stream:
        """What is known here about a queue."""
        stream = self._streams.get(queue)
        if stream is None:
            stream = self._streams[queue] = Stream(names_of(queue, self._prefix))
        return stream

    def forget(self, queue: str) -> None:
        """Forget that."""
        self._streams.pop(queue, None)

    async def declare(self, queue: str) -> None:
        """Make what is not there."""
        stream = self.of(queue)
        names = stream.names
        settings: dict[str, Any] = {
            "name": names.stream,
            "subjects": [names.subject, f"{names.later}.*"],
            "retention": "workqueue",
            "storage": "file",
            "num_replicas": self.replicas,
        }
        if self.max_bytes:  # which would be kept by deleting the oldest messages
            settings |= {"max_bytes": self.max_bytes, "discard": "new"}
        else:  # a server does not take both
            settings["allow_msg_schedules"] = True
        # One that is there stays as its administrator likes it.
        await self._wire.create(f"STREAM.CREATE.{names.stream}", settings)
        await self.find(stream)

    async def find(self, stream: Stream) -> bool:
        """Whether the stream is there; its consumer is, then."""
        if stream.known:
            return True
        info = await self._wire.api_if_there(f"STREAM.INFO.{stream.names.stream}")
        if info is None:
            return False
        # A server that does not know the setting takes it, and forgets it.
        stream.holds = bool(info["config"].get("allow_msg_schedules"))
        stream.kept = int(info["config"].get("max_age", 0)) // 1_000_000
        await self._make_consumer(stream.names)
        stream.known = True
        return True

    async def _make_consumer(self, names: Names) -> None:
        """The consumer's lease becomes the longest that any client asks for.

        With a longer one than its own, a client renews more often than it must, and that is all.
        """
        mine = int(self._lease_seconds * 1e9)
        settings = {
            "durable_name": CONSUMER,
            "ack_policy": "explicit",
            "ack_wait": mine,
            "max_deliver": -1,
            "max_ack_pending": -1,
            "max_waiting": 8192,
            "filter_subject": names.subject,
        }
        request: dict[str, Any] = {"stream_name": names.stream, "config": settings}
        create = f"CONSUMER.DURABLE.CREATE.{names.stream}.{CONSUMER}"
        info = f"CONSUMER.INFO.{names.stream}.{CONSUMER}"
        found = (
            await self._wire.api_if_there(info)
            or await self._wire.create(create, {**request, "action": "create"})
            or await self._wire.api(info)  # another client was faster
        )
        if found["config"]["ack_wait"] < mine:
            request["config"] = {**found["config"], "ack_wait": mine}
            await self._wire.api(create, request)

    async def size(self, queue: str) -> int:
        """How many are in the stream and were not delivered."""
        names = self.of(queue).names
        # The consumer's own count of what is left lags behind a moment.
        ask = self._wire.api_if_there
        info, consumer = await asyncio.gather(
            ask(f"STREAM.INFO.{names.stream}", {"subjects_filter": names.subject}),
            ask(f"CONSUMER.INFO.{names.stream}.{CONSUMER}"),
        )
        if info is None or consumer is None:
            return 0
        ready = (info["state"].get("subjects") or {}).get(names.subject, 0)
        return max(int(ready) - int(consumer["num_ack_pending"]), 0)

    async def put(self, batch: Sequence[Outgoing]) -> list[Refused]:
        """Publish all, then await what JetStream says of each: those that it did not take."""
        questions: list[Question] = []
        places: list[int] = []
        refused: list[Refused] = []
        for index, outgoing in enumerate(batch):
            question = await self._question(outgoing)
            size = size_of(question[2] or {}, question[1])
            kept = self.of(outgoing.queue).kept
            if 0 < kept <= outgoing.delay:
                text = f"NATS deletes what is in queue {outgoing.queue!r} after {kept / 1000:g} s"
                refused.append(Refused(index, f"{text}, so it cannot be delayed for longer"))
            elif size > self._wire.client.max_payload:
                most = self._wire.client.max_payload
                text = f"the message has {size} bytes with its properties, NATS takes {most}"
                refused.append(Refused(index, text))
            else:
                questions.append(question)
                places.append(index)
        answers = await self._publish(questions, [batch[place].queue for place in places])
        for index, answer in zip(places, answers, strict=True):
            if status_of(answer) == NO_RESPONDERS:
                stream = self.of(batch[index].queue)
                text = "has no leader" if stream.known else "is not there"
                text = f"queue {batch[index].queue!r} {text} in NATS"
                refused.append(Refused(index, text, stream.known))
            elif b'"error"' in answer.data:
                try:
                    read(answer, "publish")
                except APIError as error:
                    refused.append(Refused(index, str(error), error.number in NOT_NOW))
        return refused

    async def _publish(self, questions: Sequence[Question], queues: Sequence[str]) -> list[Any]:
        """The answers to what is published into queues; while one has no leader it is repeated."""
        answers = await self._wire.ask(questions)
        for pause in PAUSES:
            silent = [at for at, each in enumerate(answers) if status_of(each) == NO_RESPONDERS]
            for queue in {queues[at] for at in silent}:
                self.of(queue).known = False
                await self.find(self.of(queue))
            again = [at for at in silent if self.of(queues[at]).known]
            if not again:
                break
            await asyncio.sleep(pause)
            repeated = await self._wire.ask([questions[at] for at in again])
            for at, answer in zip(again, repeated, strict=True):
                answers[at] = answer
        return answers

    async def _question(self, outgoing: Outgoing) -> Question:
        stream = self.of(outgoing.queue)
        body, message_id = outgoing.message.body, outgoing.message.properties.message_id
        subject, due = stream.names.subject, None
        if outgoing.delay:
            await self.find(stream)
            due = wall_clock() + outgoing.delay
        headers = headers_of(outgoing, None if stream.holds else due)
        if due is not None and stream.holds:
            at = datetime.fromtimestamp(due / 1000, UTC).isoformat(timespec="milliseconds")
            headers["Nats-Schedule"] = f"@at {at.removesuffix('+00:00')}Z"
            headers["Nats-Schedule-Target"] = subject
            subject = f"{stream.names.later}.{secrets.token_hex(12)}"  # each has one of its own
        if self.deduplicates and "message_id" in headers:
            name = name_of(outgoing.message)
            if name == message_id:  # what comes back to a queue needs no name: nothing is like it
                headers[MESSAGE_ID] = name
        return subject, body, headers

    async def delete(self, queue: str) -> None:
        """Delete the stream, with its consumer."""
        self.forget(queue)
        await self._wire.api_if_there(f"STREAM.DELETE.{names_of(queue, self._prefix).stream}")
