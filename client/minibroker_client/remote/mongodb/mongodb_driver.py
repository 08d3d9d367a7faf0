"""The driver for MongoDB: pymongo's client. Thread-safe, as that is.

A batch is leased by one `update_many`, which gives it a token of its own, and read by that token
afterwards. Deadlines are those of the server's clock, as far as it tells it.

A URL may say for other programs that a write is confirmed by one server, or that reads go to any.
Here a failover must not take back what was confirmed, and nobody may lease by what a secondary
says. Source: MongoDB manual, "Write Concern", "Read Concern", "Rollbacks During Failover".
"""

from __future__ import annotations

import hashlib
import secrets
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from ...transport.base import Address
from ..driver import MIB, DriverError, Facts, Features, Leased, Outgoing, Put, QueueInfo
from ..kombu import KombuFacts, Row, is_asked_for
from ..shared import grouped, lease_of, needed, tls_options
from ..transport import RemoteTransport
from .documents import KombuForm, OwnForm, ServerClock

FEATURES = Features(
    priority=True,
    strict_order=True,
    max_message_size=16 * MIB - 65536,  # a document, less the properties
    batch=100,
    refresh=1.0,
)
ANSWER = 12_000
"""Milliseconds that an answer may take: the connection is taken for dead then."""
MAJORITY = 10_000
"""Milliseconds in which most servers of a replica set must have what is written."""
# In an envelope a body is base64.
SHARED_FEATURES = replace(FEATURES, max_message_size=12 * MIB - 65536)
VERSION = "version"


class MongoDriver:
    """One client of a MongoDB server or cluster."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """The virtual host is the database.

        Options: `lease`, `prefix` of the collections, `envelope`; with that also Kombu's
        `messages_collection` and `routing_collection`.
        """
        is_shared = is_asked_for(address.options)
        pymongo = needed("pymongo", "mongodb")
        self.errors = needed("pymongo.errors", "mongodb")
        self.lease_seconds = lease_of(address)
        milliseconds = int((address.connect_timeout or 30) * 1000)
        try:
            url = _url(address)
            self.client = pymongo.MongoClient(
                url,
                # The client's own options say how often to try again.
                retryWrites=False,
                retryReads=False,
                serverSelectionTimeoutMS=milliseconds,
                connectTimeoutMS=milliseconds,
                **({} if "sockettimeoutms" in url.lower() else {"socketTimeoutMS": ANSWER}),
                tz_aware=True,
                **for_pymongo(address),
            )
        except (self.errors.PyMongoError, ValueError) as error:
            raise ValueError(f"mongodb:// {error}") from error
        self._last_tokens: dict[str, str] = {}
        """Those of the last `lease`, by queue."""
        self.clock = ServerClock()
        self.form = KombuForm(self.clock) if is_shared else OwnForm(self.clock)
        database = self.client.get_database(
            address.virtual_host.strip("/") or ("kombu_default" if is_shared else "minibroker"),
            write_concern=pymongo.WriteConcern("majority", wtimeout=MAJORITY),
            read_concern=needed("pymongo.read_concern", "mongodb").ReadConcern("majority"),
            read_preference=pymongo.ReadPreference.PRIMARY,
        )
        prefix = str(address.options.get("prefix", "minibroker"))
        self.messages = database[f"{prefix}_messages"]
        self.facts: Facts = MongoFacts(self._ask, database[f"{prefix}_facts"], self.errors)
        if is_shared:
            self._share(database, prefix, address.options)
        try:
            self._look_at_clock()
        except BaseException:
            self.client.close()
            raise

    def _share(self, database: Any, prefix: str, options: Mapping[str, Any]) -> None:
        """Use Kombu's collections."""
        self.features = SHARED_FEATURES
        self.messages = database[str(options.get("messages_collection", "messages"))]
        routing = database[str(options.get("routing_collection", "messages.routing"))]
        facts = MongoFacts(self._ask, database[f"{prefix}_kombu_facts"], self.errors)

        def change(row: Row, stands: bool) -> None:
            document = {**row._asdict(), "pattern": row.pattern or None}
            if stands:
                self._ask(routing.update_one, document, {"$set": document}, upsert=True)
            else:
                self._ask(routing.delete_many, document)

        self.facts = KombuFacts(facts, change)

    def _ask(self, function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        try:
            return function(*arguments, **named)
        except self.errors.PyMongoError as error:
            raise DriverError(f"MongoDB: {error}") from error

    def _look_at_clock(self) -> None:
        if self.clock.is_doubtful:
            self._ask(self.clock.ask, self.client)

    # -- queues

    def know(self, queue: QueueInfo) -> None:
        """Remember what its documents depend on."""
        self.form.know(queue)

    def declare(self, queue: QueueInfo) -> None:
        """See that there is an index for leasing, and one for reading a batch."""
        for name, fields in self.form.indexes.items():
            self._ask(self.messages.create_index, fields, name=name)

    def delete(self, queue: str) -> None:
        """Delete its messages."""
        self._ask(self.messages.delete_many, self.form.all(queue))

    def size(self, queue: str) -> int:
        """How many are ready."""
        return int(self._ask(self.messages.count_documents, self._ready(queue)))

    def _ready(self, queue: str) -> dict[str, Any]:
        over = self.form.over(queue)
        if over is not None:
            self._ask(self.messages.update_many, *over)
        return self.form.ready(queue)

    def purge(self, queue: str) -> int:
        """Delete what is ready."""
        return int(self._ask(self.messages.delete_many, self._ready(queue)).deleted_count)

    # -- messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Insert them."""
        self._look_at_clock()
        documents = self.form.documents(batch)
        if len(documents) == 1:
            self._ask(self.messages.insert_one, documents[0])
        else:
            self._ask(self.messages.insert_many, documents, ordered=True)
        return Put()

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Lease what is ready; it does not wait."""
        self._look_at_clock()
        leased: list[Leased] = []
        self._last_tokens = tokens = {queue: secrets.token_hex(8) for queue, _ in wanted}
        for queue, most in wanted:
            if most == 1:
                leased += self._lease_one(queue, tokens[queue])
            else:
                leased += self._lease_some(queue, tokens[queue], most)
        return leased

    def _lease_one(self, queue: str, token: str) -> list[Leased]:
        found = self._ask(
            self.messages.find_one_and_update,
            self._ready(queue),
            self.form.taking(queue, token, self._lease_end()),
            sort=self.form.order,
            return_document=True,
        )
        return [] if found is None else [self.form.leased(queue, found)]

    def _lease_end(self) -> int:
        return self.clock.now() + int(self.lease_seconds * 1000)

    def _lease_some(self, queue: str, token: str, most: int) -> list[Leased]:
        """Look which are first, lease those that still are ready, and read them."""
        ready = self._ready(queue)
        first = self._ids(ready, sort=self.form.order, limit=most)
        if not first:
            return []
        places = {each: place for place, each in enumerate(first)}
        still = {**ready, "_id": {"$in": first}}
        taking = self.form.taking(queue, token, self._lease_end())
        self._ask(self.messages.update_many, still, taking)
        found = self._ask(lambda: list(self.messages.find({"token": token})))
        found.sort(key=lambda each: places[each["_id"]])
        return [self.form.leased(queue, each) for each in found]

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Delete those that still have their tokens."""
        lost: list[Leased] = []
        for meant, mine in _by_token(leases):
            missing = len(mine) - self._ask(self.messages.delete_many, meant).deleted_count
            if missing:
                # Those of another owner first; of those that are gone it is not known which.
                there = self._ids({"_id": meant["_id"]})
                taken = [each for each in mine if each.token[0] in there]
                gone = [each for each in mine if each.token[0] not in there]
                lost += [*taken, *gone][:missing]
        return lost

    def _ids(self, meant: dict[str, Any], **how: Any) -> list[Any]:
        found = self._ask(lambda: list(self.messages.find(meant, {"_id": 1}, **how)))
        return [each["_id"] for each in found]

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Let those that still have their tokens be ready now, or later."""
        for meant, mine in _by_token(leases):
            change = self.form.returning(mine[0].queue, delay)
            self._ask(self.messages.update_many, meant, change)

    def abandon(self) -> None:
        """Give back what the last `lease` took."""
        for queue, token in self._last_tokens.items():
            self._ask(self.messages.update_many, {"token": token}, self.form.returning(queue, 0))

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Let the leases begin anew of those that still have their tokens."""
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
        """Give the connections back."""
        self.client.close()


def for_pymongo(address: Address) -> dict[str, Any]:
    """Arguments of `MongoClient`."""
    given = tls_options(address)
    if given.get("keyfile") not in {None, given.get("certfile")}:
        raise ValueError("ssl: MongoDB's library wants the key in the file of certfile, too")
    named = {
        "tlsCAFile": given.get("ca_certs"),
        "tlsCertificateKeyFile": given.get("certfile"),
        "tlsCertificateKeyFilePassword": given.get("password"),
        "tlsAllowInvalidCertificates": given.get("cert_reqs") == ssl.CERT_NONE or None,
        "tlsAllowInvalidHostnames": given.get("check_hostname") is False or None,
    }
    return {name: value for name, value in named.items() if value is not None}


def _by_token(leases: Sequence[Leased]) -> list[tuple[dict[str, Any], list[Leased]]]:
    """What to look for, for each batch that was leased together."""
    return [
        ({"_id": {"$in": [each.token[0] for each in mine]}, "token": token}, mine)
        for token, mine in grouped(leases, lambda each: each.token[1]).items()
    ]


def _url(address: Address) -> str:
    """The URL as pymongo reads it; the database is not the one to log in at, unless it says so."""
    user = ""
    if address.userid:
        user = quote(address.userid, safe="")
        if address.password:
            user += f":{quote(address.password, safe='')}"
        user += "@"
    port = f":{address.port}" if address.port else ""
    query = "&".join(filter(None, [address.query, "tls=true" if address.ssl else ""]))
    url = f"{address.transport}://{user}{address.hostname or 'localhost'}{port}/"
    return f"{url}?{query}" if query else url


class MongoFacts:
    """The facts in one collection. `ask` is the driver's way to call pymongo. Thread-safe."""

    def __init__(self, ask: Callable[..., Any], collection: Any, errors: Any) -> None:
        self._ask = ask
        self._collection = collection
        self._errors = errors
        self._counted = False

    def version(self) -> object:
        """The counter of changes."""
        found = self._ask(self._collection.find_one, {"_id": VERSION})
        return 0 if found is None else found["changes"]

    def next_version(self, version: Any) -> object:
        """The counter after the last `add` or `remove`.

        A fact that another client was first with does not count: that one may never count it.
        """
        return version + self._counted

    def load(self) -> dict[str, str]:
        """All facts."""
        found = self._ask(lambda: list(self._collection.find({"kind": "fact"})))
        return {each["key"]: each["value"] for each in found}

    def add(self, key: str, value: str) -> str:
        """Insert a document; the one that is there stays."""
        self._counted = False
        document = {"_id": _digest(key), "kind": "fact", "key": key, "value": value}
        try:
            self._collection.insert_one(document)
        except self._errors.DuplicateKeyError:
            found = self._ask(self._collection.find_one, {"_id": document["_id"]})
            if found is not None:
                return str(found["value"])
            return self.add(key, value)  # removed in between
        except self._errors.PyMongoError as error:
            raise DriverError(f"MongoDB: {error}") from error
        self._changed()
        return value

    def remove(self, keys: Sequence[str]) -> None:
        """Delete documents."""
        meant = {"_id": {"$in": [_digest(key) for key in keys]}}
        self._ask(self._collection.delete_many, meant)
        self._changed()

    def _changed(self) -> None:
        change = {"$inc": {"changes": 1}}
        self._ask(self._collection.update_one, {"_id": VERSION}, change, upsert=True)
        self._counted = True


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()


transport = RemoteTransport(MongoDriver, FEATURES, 27017)
