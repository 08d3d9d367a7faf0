"""An operator's actions on Redis, made with redis-py."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker_client.backends.redis.clients import create_client

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address


def erase(address: Address) -> None:
    """Delete every key under the address's prefix."""
    _delete_matching(address, "*")


def delete_queue(address: Address, queue: str) -> None:
    """Delete the keys of one queue, and leave its topology entry."""
    _delete_matching(address, f"{{{queue}}}*")


def _delete_matching(address: Address, pattern: str) -> None:
    import redis  # noqa: PLC0415 -- an optional dependency

    with create_client(redis, address) as client:
        if keys := client.keys(f"{address.options['prefix']}:{pattern}"):
            client.delete(*keys)
