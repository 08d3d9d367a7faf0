"""The collections in which Kombu programs store their messages, bindings and broadcasts.

Source: observed behaviour of kombu 5.7, `kombu.transport.mongodb`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import takewhile
from typing import Any

from minibroker.model.message import Message

from ...remote.driver import DriverError
from ...transport.base import Address
from ..kombu.bindings import KombuBinding
from ..kombu.envelope import uses_kombu_envelope
from ..kombu.peers import KombuPeers, PeersUnavailable
from .database import REJECTED_DOCUMENT, Database, is_denied
from .documents import KOMBU_INDEX

KOMBU_DATABASE = "kombu_default"
NEWEST_FIRST = [("$natural", -1)]


class KombuCollections(KombuPeers):
    """Kombu's collections in one database."""

    def __init__(self, database: Database, address: Address) -> None:
        options = address.options
        self._database = database
        self.uses_envelope = self.has_implicit_queues = uses_kombu_envelope(options)
        self.messages = database.collection(options.get("messages_collection", "messages"))
        if not self.uses_envelope and not address.virtual_host.strip("/"):
            self.messages = database.client[KOMBU_DATABASE][self.messages.name]
        self._routing = database.collection(options.get("routing_collection", "messages.routing"))
        self._broadcasts = database.collection(
            options.get("broadcast_collection", "messages.broadcast")
        )
        self._has_broadcasts = False
        self._subscribed: Collection[str] = ()
        self._last_seen: Any = None
        """The ID of the newest broadcast at the previous poll."""

    def _call(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        try:
            return self._database.call(function, *arguments, **options)
        except DriverError as error:
            is_rejected = self._database.write_error(error).get("code") in REJECTED_DOCUMENT
            if is_denied(error) or is_rejected:
                raise PeersUnavailable(str(error)) from error
            raise

    def has_unread_backlog(self, queue: str) -> bool:
        """Return whether Kombu's collection has a message for the queue."""
        # Requiring Kombu's index avoids scanning an application's own collection `messages`.
        try:
            return bool(
                self._call(self.messages.find_one, {"queue": queue}, ["_id"], hint=KOMBU_INDEX)
            )
        except DriverError:
            if self._database.is_lost:
                raise
            return False

    def has_queue(self, queue: str) -> bool:
        """Return whether the queue has a message or a binding, or may have unreadable ones."""
        both = self.messages, self._routing
        try:
            return any(self._call(each.find_one, {"queue": queue}, ["_id"]) for each in both)
        except PeersUnavailable:
            return True

    def bindings(self, exchange: str) -> list[KombuBinding]:
        """Read the exchange's documents in the routing collection."""
        found = self._call(list, self._routing.find({"exchange": exchange}))
        fields = KombuBinding._fields
        return [KombuBinding(*(str(each.get(name) or "") for name in fields)) for each in found]

    def set_binding(self, row: KombuBinding, exists: bool) -> None:
        """Add or remove a document in the routing collection."""
        document = {**row._asdict(), "pattern": row.pattern or None}
        if exists:
            self._call(self._routing.update_one, document, {"$set": document}, upsert=True)
        else:
            self._call(self._routing.delete_many, document)

    def broadcast(self, message: Message, envelope: str) -> None:
        """Append to the capped collection, if a Kombu program has created it."""
        # The insert would create a collection without a cap, which Kombu cannot read.
        self._has_broadcasts = self._has_broadcasts or bool(self._call(self._broadcasts.options))
        if self._has_broadcasts:
            document = {"payload": envelope, "queue": message.exchange}
            self._call(self._broadcasts.insert_one, document)

    def receive_broadcasts(self, exchanges: Collection[str]) -> list[str | bytes]:
        """Return the broadcasts that were appended since the previous call."""
        earlier, new = self._subscribed, []
        if exchanges:
            with self._broadcasts.find(sort=NEWEST_FIRST, limit=0 if earlier else 1) as cursor:
                newest = self._call(self._broadcasts.find_one, {}, ["_id"], sort=NEWEST_FIRST)
                if newest is not None and self._is_new(newest):
                    new = self._call(list, takewhile(self._is_new, cursor))
        self._subscribed = exchanges
        if new:
            self._last_seen = new[0]["_id"]
        return [each["payload"] for each in reversed(new) if each.get("queue") in earlier]

    def _is_new(self, document: dict[str, Any]) -> bool:
        return bool(document["_id"] != self._last_seen)
