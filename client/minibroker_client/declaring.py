"""Declares each exchange and queue only once on a connection."""

from __future__ import annotations

from functools import partial
from typing import Any

from .blocking.ensuring import call_by_policy
from .blocking.retry import RetryPolicy
from .channel import Channel, ConnectionLike
from .exchange import Exchange
from .queue import Queue


def maybe_declare(
    entity: Exchange | Queue,
    channel: Channel | ConnectionLike | None = None,
    retry: bool = False,
    **retry_policy: Any,
) -> bool:
    """Declare an exchange or queue unless it has already been declared on this connection.

    As in Kombu, declarations are cached by name. Auto-delete, expiring and unnamed entities are
    declared every time. The cache is cleared when the connection detects that a queue or exchange
    was deleted.

    Args:
        entity: The exchange or queue.
        channel: The channel or connection to use. Defaults to the entity's own channel.
        retry: Reconnect and retry if the declaration fails with a recoverable error.
        **retry_policy: Arguments for `Connection.ensure`, used with `retry`.

    Returns:
        `True` if the entity was declared now, `False` if it was cached.

    Raises:
        NotBoundError: No channel was given and the entity is unbound.
    """
    if isinstance(channel, Channel) and _is_declared(entity, channel):
        return False  # Checked first to avoid the copy that `bind` makes.
    bound = entity.bind(entity.channel if channel is None else channel)
    if retry:
        engine, policy = bound.channel._client._engine, RetryPolicy.of(retry_policy)
        declared: bool = call_by_policy(engine, bound, partial(_declare_once, bound), policy)
    else:
        declared = _declare_once(bound)
    entity.name = bound.name
    return declared


def _declare_once(entity: Exchange | Queue) -> bool:
    channel = entity.channel
    if _is_declared(entity, channel):
        return False
    entity.declare(channel=channel)
    if entity.can_cache_declaration:
        # Hash again: the broker may have just generated the name.
        channel._client.declared_entities.add(hash(entity))
    return True


def _is_declared(entity: Exchange | Queue, channel: Channel) -> bool:
    known = channel._client.declared_entities
    return hash(entity) in known and bool(entity.name) and entity.can_cache_declaration
