"""Limits on queues, exchanges, connections, channels and message size.

Source: RabbitMQ documentation, "Virtual Hosts" and "Per-User Limits". The error texts come from
`rabbit_queue_type`, `rabbit_exchange` and `rabbit_reader` (semantics.md 46). RabbitMQ's cluster and
node limits both apply to the whole broker here.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..errors import NotAllowed, PreconditionFailed
from .parameters import USER_LIMITS
from .profile import Profile, with_profile_hint

if TYPE_CHECKING:
    from .broker_model import BrokerModel
    from .vhost import VHost

MAX_INT64 = (1 << 63) - 1


class TooManyQueues(PreconditionFailed):
    """A queue limit is reached. MQTT has a specific code for this error, unlike AMQP."""


class TooManyConnections(NotAllowed):
    """A connection limit is reached."""


@dataclass(slots=True)
class Limits:
    """Maximum object counts for a virtual host or the whole broker.

    None means unlimited, as does a negative number (as in RabbitMQ).
    """

    queues: int | None = None
    exchanges: int | None = None
    connections: int | None = None


def check_limit(label: str, limit: object) -> None:
    """Raise `TypeError` unless a limit is an integer or None, or `ValueError` beyond 64 bits."""
    if limit is None:
        return
    if not isinstance(limit, int) or isinstance(limit, bool):
        raise TypeError(f"the limit of {label} must be an integer or None, not {limit!r}")
    if not -MAX_INT64 <= limit <= MAX_INT64:
        raise ValueError(f"the limit of {label} does not fit in 64 bits: {limit!r:.60}")


def check_queue_limits(vhost: VHost, name: str) -> None:
    """Raise `TooManyQueues` if another queue would exceed a limit."""
    for limit, vhosts, where in (
        (vhost.limits.queues, (vhost,), f"vhost '{vhost.name}'"),
        (vhost.broker.limits.queues, vhost.broker.vhosts.values(), "cluster"),
    ):
        if _is_reached(limit, (len(each.queues) for each in vhosts)):
            raise TooManyQueues(
                f"cannot declare queue '{name}': queue limit in {where} ({limit}) is reached"
            )


def check_exchange_limits(vhost: VHost, name: str) -> None:
    """Raise `PreconditionFailed` if another exchange would exceed a limit."""
    for limit, vhosts in (
        (vhost.limits.exchanges, (vhost,)),
        (vhost.broker.limits.exchanges, vhost.broker.vhosts.values()),
    ):
        if _is_reached(limit, (len(each.exchanges) for each in vhosts)):
            raise PreconditionFailed(
                f"cannot declare exchange '{name}' in vhost '{vhost.name}': "
                f"exchange limit of {limit} is reached"
            )


def is_node_connection_limit_reached(broker: BrokerModel) -> bool:
    """Return whether the broker has as many connections as it allows. Requires the lock."""
    counts = (len(each.connections) for each in broker.vhosts.values())
    return _is_reached(broker.limits.connections, counts)


def check_connection_limits(vhost: VHost, user: str, user_limit: int | None) -> None:
    """Raise `TooManyConnections` if another connection would exceed a limit."""
    broker = vhost.broker
    limit = broker.limits.connections
    if is_node_connection_limit_reached(broker):
        raise TooManyConnections(f"connection refused: node connection limit ({limit}) is reached")
    limit = vhost.limits.connections
    if _is_reached(limit, (len(vhost.connections),)):
        raise TooManyConnections(
            f"access to vhost '{vhost.name}' refused for user '{user}': "
            f"connection limit ({limit}) is reached"
        )
    if _is_reached(user_limit, (each.user == user for each in broker.connections())):
        raise TooManyConnections(
            f"connection refused for user '{user}': user connection limit ({user_limit}) is reached"
        )


def check_channel_limits(broker: BrokerModel, user: str) -> None:
    """Raise `NotAllowed` if another channel would exceed the user's limit."""
    limit = broker.parameters.get((None, USER_LIMITS, user), {}).get("max-channels")
    if _is_reached(
        limit, (len(each.channels) for each in broker.connections() if each.user == user)
    ):
        raise NotAllowed(
            f"number of channels opened for user '{user}' has reached the maximum allowed user "
            f"limit of ({limit})"
        )


def check_size(size: int, max_size: int, profile: Profile) -> None:
    """Raise `PreconditionFailed` if a body of `size` bytes exceeds the maximum message size."""
    if size > max_size:
        raise with_profile_hint(
            PreconditionFailed(
                f"message size {size} is larger than configured max size {max_size}"
            ),
            # A backend has its own limit, which no profile changes.
            lambda other: max_size == profile.max_message_size and size <= other.max_message_size,
        )


def _is_reached(limit: int | None, counts: Iterable[int]) -> bool:
    """Return whether the counts add up to the limit. Without a limit they are not evaluated."""
    return limit is not None and 0 <= limit <= sum(counts)
