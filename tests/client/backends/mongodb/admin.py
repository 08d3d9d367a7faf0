"""Operator actions on MongoDB, performed with pymongo instead of the driver."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker_client.transport.base import Address


def erase(address: Address) -> None:
    """Drop every collection under the address's prefix, and Kombu's if the address uses them."""
    with database_of(address) as database:
        for name in collection_names(database, address):
            database.drop_collection(name)


def delete_queue(address: Address, queue: str) -> None:
    """Delete a queue's documents, which are its only resources. Its topology entry stays."""
    with database_of(address) as database:
        names = [queue, f"minibroker-leased:{queue}"]
        database[_messages_collection(address)].delete_many({"queue": {"$in": names}})


@contextmanager
def database_of(address: Address) -> Iterator[Any]:
    """Connect to the database that the driver uses for an address."""
    from minibroker_client.backends.mongodb.database import Database  # noqa: PLC0415 -- optional

    name = address.virtual_host.strip("/") or (
        "kombu_default" if address.options.get("envelope") else "minibroker"
    )
    with Database(address, name).client as client:
        yield client[name]


def collection_names(database: Any, address: Address) -> list[str]:
    """Return the existing collections in which the driver stores data for an address."""
    prefix = f"{address.options.get('prefix', 'minibroker')}_"
    shared = [_messages_collection(address)]
    if address.options.get("envelope"):
        shared.append(address.options.get("routing_collection", "messages.routing"))
    names = database.list_collection_names()
    return [name for name in names if name.startswith(prefix) or name in shared]


def _messages_collection(address: Address) -> str:
    if address.options.get("envelope"):
        return str(address.options.get("messages_collection", "messages"))
    return f"{address.options.get('prefix', 'minibroker')}_messages"
