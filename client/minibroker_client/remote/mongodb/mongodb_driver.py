"""The MongoDB driver. Thread-safe, like pymongo's client.

One `update_many` leases a batch of messages and marks them with a new token. The driver then reads
the batch by that token. Deadlines use the server's clock if the server reports its time. Leased and
delayed messages are in a separate range of the index, so that leasing never scans them. They are
made ready when they are due.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ...transport.base import Address
from ...transport.renamed import DRIVER_NAMES, with_old_names
from ..driver import (
    MIB,
    DriverError,
    Features,
    Leased,
    Outgoing,
    Put,
    QueueInfo,
    Refused,
    TopologyStore,
)
from ..facts import key_of
from ..kombu import KombuFacts, Row, is_asked_for
from ..shared import grouped, lease_of, needed
from ..transport import RemoteTransport
from .database import Database
from .documents import KombuForm, OwnForm, ServerClock
from .fact_documents import MongoFacts

logger = logging.getLogger(__name__)
FEATURES = Features(
    priority=True,
    strict_order=True,
    max_message_size=16 * MIB - 65536,  # the document limit, minus room for properties
    batch=100,
    refresh=1.0,
)
# An envelope stores the body as base64.
SHARED_FEATURES = replace(FEATURES, max_message_size=12 * MIB - 65536)
LARGEST = 16 * MIB - 512
"""The largest document to insert, in bytes. Leasing adds a few more bytes."""
AT_ONCE = 2000
"""Documents to change per call. Changing a whole backlog could exceed the socket timeout."""
BUSY = 0.05
"""Seconds between checks for expired leases and delays, while a queue has ready messages."""
LAST_LOOK = 3.0
"""Seconds allowed for deleting messages that were published to deleted queues."""


@with_old_names(DRIVER_NAMES)
class MongoDriver:
    """A driver for one MongoDB server or cluster."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """Connect to the database named by the address's virtual host.

        The transport options are `lease`, `prefix` (for collection names) and `envelope`. With
        `envelope`, Kombu's `messages_collection` and `routing_collection` also apply.
        """
        self._is_shared = is_shared = is_asked_for(address.options)
        self.lease_seconds = lease_of(address)
        self.clock = ServerClock()
        self.form = KombuForm(self.clock) if is_shared else OwnForm(self.clock)
        self._taken: list[tuple[str, dict[str, Any]]] = []
        """For each queue, the fields that the last `lease` call wrote to its documents."""
        self._busy_until: dict[str, float] = {}
        self._is_indexed = False
        self._put_ids: defaultdict[str, list[Any]] = defaultdict(list)
        """By queue, the IDs inserted since the last topology check. The queue may be
        deleted now.
        """
        self._earlier_ids: Mapping[str, list[Any]] = {}
        """The IDs inserted before the last topology check, which may report the deletion."""
        self.database = Database(address, "kombu_default" if is_shared else "minibroker")
        self._ask = self.database.ask
        try:
            prefix = address.options.get("prefix", "minibroker")
            name = f"{prefix}_kombu_facts" if is_shared else f"{prefix}_facts"
            self._facts = MongoFacts(self.database, name, self._looking)
            self.topology: TopologyStore = self._facts
            if is_shared:
                self._share(address.options)
            else:
                self.messages = self.database.collection(f"{prefix}_messages")
            self._look_at_clock()
        except BaseException:
            self.database.close()
            raise

    def _share(self, options: Mapping[str, Any]) -> None:
        self.features = SHARED_FEATURES
        self.messages = self.database.collection(options.get("messages_collection", "messages"))
        routing = self.database.collection(options.get("routing_collection", "messages.routing"))

        def change(row: Row, stands: bool) -> None:
            document = {**row._asdict(), "pattern": row.pattern or None}
            if stands:
                self._ask(routing.update_one, document, {"$set": document}, upsert=True)
            else:
                self._ask(routing.delete_many, document)

        self.topology = KombuFacts(self._facts, change)

    def _look_at_clock(self) -> None:
        if self.clock.is_doubtful:
            self._ask(self.clock.ask, self.database.client)

    # -- Queues

    def register_queue(self, queue: QueueInfo) -> None:
        """Record the queue arguments that affect its documents."""
        self.form.know(queue)

    def declare(self, queue: QueueInfo) -> None:
        """Create the indexes for leasing. If that is not possible, log a warning and continue."""
        self._is_indexed = True
        errors = self.database.errors
        indexes = [self.database.pymongo.IndexModel(**each) for each in self.form.indexes]
        try:
            self._ask(self.messages.create_indexes, indexes)
        except DriverError as error:  # not permitted, or the index is still being built
            if not isinstance(error.__cause__, errors.OperationFailure | errors.NetworkTimeout):
                raise
            logger.warning(
                "could not create the indexes of collection %r, leasing may be slow: %s",
                self.messages.name,
                error,
            )

    def delete(self, queue: str) -> None:
        """Delete the queue's messages. If it is redeclared meanwhile, keep the newer ones."""
        self._busy_until.pop(queue, None)
        everything, older = self.form.all(queue), self.form.older()
        for some in self._in_steps(everything):
            if self._facts.among([key_of("q", queue)]):
                self._delete(everything | older)
                return
            self._ask(self.messages.delete_many, some)

    def size(self, queue: str) -> int:
        """Return the number of ready messages."""
        due = self.form.ready(queue)
        if self._is_shared:
            self._make_ready(queue)
        else:  # use a single call, because every `get` needs the count
            due["until"] = {"$lte": self.clock.now()}
        return int(self._ask(self.messages.count_documents, due))

    def purge(self, queue: str) -> int:
        """Delete the ready messages and return their number."""
        self._make_ready(queue)
        return self._delete(self.form.ready(queue))

    def _make_ready(self, queue: str) -> None:
        """Make the messages ready whose lease or delay has ended."""
        if not self._is_indexed:  # the queue may have been declared by an older version
            self.declare(QueueInfo(queue, {}))
        over, change = self.form.over(queue)
        for some in self._in_steps(over):
            self._ask(self.messages.update_many, some, change)

    def _delete(self, meant: dict[str, Any]) -> int:
        delete = self.messages.delete_many
        return sum(self._ask(delete, some).deleted_count for some in self._in_steps(meant))

    def _in_steps(self, meant: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yield filters that each select one batch of the documents that match `query`.

        The caller must update or delete each batch so that it no longer matches.
        """
        while ids := self._ids(meant, limit=AT_ONCE):
            yield self.form.still(meant, ids)
            if len(ids) < AT_ONCE:
                return

    def _ids(self, meant: dict[str, Any], **how: Any) -> list[Any]:
        return [each["_id"] for each in self.database.find(self.messages, meant, ["_id"], **how)]

    # -- Messages published to a queue that another client had deleted

    def _looking(self) -> None:
        self._earlier_ids, self._put_ids = self._put_ids, defaultdict(list)

    def forget(self, queue: str) -> None:
        """Delete the messages that this client published after the queue was deleted."""
        self._busy_until.pop(queue, None)
        if queue in self._put_ids or queue in self._earlier_ids:
            self._take_back([queue])

    def _take_back(self, queues: Sequence[str]) -> None:
        """Delete this client's recent messages from the given queues, if they are not declared.

        A queue that was redeclared is skipped, because the messages may belong to the new queue.
        """
        if not queues or self.database.is_lost:
            return
        with suppress(DriverError), self.database.pymongo.timeout(LAST_LOOK):
            there = self._facts.among([key_of("q", queue) for queue in queues])
            for queue in queues:
                if key_of("q", queue) not in there:
                    ids = [*self._earlier_ids.get(queue, ()), *self._put_ids.pop(queue, ())]
                    self._ask(self.messages.delete_many, {"_id": {"$in": ids}})

    # -- Messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Insert the messages, and reject any that exceed the document size limit."""
        self._look_at_clock()
        answer = Put()
        documents = []
        for place, each in enumerate(self.form.documents(batch)):
            size = len(each.get("payload") or each["body"]) + len(each.get("headers", ""))
            # A character takes up to four bytes.
            if size > 3 * MIB and len(needed("bson", "mongodb").encode(each)) > LARGEST:
                reason = "the message with its headers exceeds MongoDB's document limit of 16 MiB"
                answer.refused.append(Refused(place, reason))
            else:
                documents.append(each)
                if not self._is_shared:  # declarations by Kombu programs are not visible here
                    self._put_ids[batch[place].queue].append(each["_id"])
        if len(documents) == 1:
            self._ask(self.messages.insert_one, documents[0])
        elif documents:
            self._ask(self.messages.insert_many, documents, ordered=True)
        return answer

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Lease ready messages. Never blocks, regardless of `wait`."""
        self._look_at_clock()
        self._taken = []
        leased: list[Leased] = []
        for queue, most in wanted:
            is_busy = time.monotonic() < self._busy_until.get(queue, 0.0)
            found = self._take(queue, most) if is_busy else []
            if not found:
                self._make_ready(queue)
                found = self._take(queue, most)
                self._busy_until[queue] = time.monotonic() + BUSY if found else 0.0
            leased += [self.form.leased(queue, each) for each in found]
        return leased

    def _take(self, queue: str, most: int) -> list[Any]:
        """Lease up to `limit` documents.

        For more than one, find the first ready IDs and then lease the documents that are still
        ready.
        """
        ready, order = self.form.ready(queue), self.form.order
        taken = self.form.taken(queue, secrets.token_hex(8), self._lease_end())
        taking = {"$set": taken, "$inc": {"count": 1}}
        self._taken.append((queue, taken))
        if most == 1:
            update = self.messages.find_one_and_update
            one = self._ask(update, ready, taking, sort=order, return_document=True)
            return [] if one is None else [one]
        while first := self._ids(ready, sort=order, limit=most):
            still = self.form.still(ready, first)
            if self._ask(self.messages.update_many, still, taking).matched_count:
                places = {each: place for place, each in enumerate(first)}
                mine = {"_id": {"$in": first}, "token": taken["token"]}
                found = self.database.find(self.messages, mine)
                return sorted(found, key=lambda each: places[each["_id"]])
        return []

    def _lease_end(self) -> int:
        return self.clock.now() + int(self.lease_seconds * 1000)

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Delete the messages whose tokens still match, and return the lost leases."""
        lost: list[Leased] = []
        for meant, mine in _by_token(leases):
            missing = len(mine) - self._ask(self.messages.delete_many, meant).deleted_count
            if missing:
                # Report messages that another consumer holds first. Among the deleted ones, the
                # lost leases cannot be identified.
                there = self._ids({"_id": meant["_id"]})
                taken = [each for each in mine if each.token[0] in there]
                gone = [each for each in mine if each.token[0] not in there]
                lost += [*taken, *gone][:missing]
        return lost

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Requeue the messages whose tokens still match, after `delay` milliseconds."""
        for meant, mine in _by_token(leases):
            change = self.form.returning(mine[0].queue, delay)
            self._ask(self.messages.update_many, meant, change)

    def abandon(self) -> None:
        """Requeue the messages taken by the last `lease` call."""
        for queue, taken in self._taken:
            self._ask(self.messages.update_many, taken, self.form.returning(queue, 0))

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Extend the leases whose tokens still match, and return the lost leases."""
        self._look_at_clock()
        lost: list[Leased] = []
        until = self._lease_end()
        for meant, mine in _by_token(leases):
            done = self._ask(self.messages.update_many, meant, {"$set": {"until": until}})
            if done.matched_count < len(mine):
                still = self._ids(meant)
                lost += [each for each in mine if each.token[0] not in still]
        return lost

    def close(self) -> None:
        """Remove messages published to deleted queues, then close the connections."""
        self._take_back(list(self._put_ids))
        self.database.close()


def _by_token(leases: Sequence[Leased]) -> list[tuple[dict[str, Any], list[Leased]]]:
    """Group leases by token, and return a filter and the leases for each group."""
    return [
        ({"_id": {"$in": [each.token[0] for each in mine]}, "token": token}, mine)
        for token, mine in grouped(leases, lambda each: each.token[1]).items()
    ]


transport = RemoteTransport(MongoDriver, FEATURES, 27017)
