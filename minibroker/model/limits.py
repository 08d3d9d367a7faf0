"""How many queues, exchanges and connections there may be, and what is said to one too many.

Source: RabbitMQ documentation, "Virtual Hosts" and "Per-User Limits"; RabbitMQ's
`rabbit_queue_type`, `rabbit_exchange` and `rabbit_reader` for the texts (46). RabbitMQ's cluster
and node are the whole broker here.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..errors import NotAllowed, PreconditionFailed
from .parameters import USER_LIMITS
from .profile import noted

if TYPE_CHECKING:
    from .broker_model import BrokerModel
    from .vhost import VHost

LARGEST = (1 << 63) - 1


class TooManyQueues(PreconditionFailed):
    """A limit of queues is reached. AMQP has no reply code for that; MQTT has."""


class TooManyConnections(NotAllowed):
    """A limit of connections is reached."""


@dataclass(slots=True)
class Limits:
    """How many there may be in a virtual host, or in the whole broker; None for any number, as for
    RabbitMQ a negative one.
    """

    queues: int | None = None
    exchanges: int | None = None
    connections: int | None = None


def check_limit(what: str, limit: object) -> None:
    """Refuse what is no limit. Raises TypeError, or ValueError beyond 64 bits, that names it."""
    if limit is None:
        return
    if not isinstance(limit, int) or isinstance(limit, bool):
        raise TypeError(f"the limit of {what} must be an integer or None, not {limit!r}")
    if not -LARGEST <= limit <= LARGEST:
        raise ValueError(f"the limit of {what} does not fit 64 bits: {limit!r:.60}")


def check_queue_limits(vhost: VHost, name: str) -> None:
    """Refuse to make one more queue. Raises PreconditionFailed."""
    for limit, vhosts, where in (
        (vhost.limits.queues, (vhost,), f"vhost '{vhost.name}'"),
        (vhost.broker.limits.queues, vhost.broker.vhosts.values(), "cluster"),
    ):
        if _reached(limit, (len(each.queues) for each in vhosts)):
            raise TooManyQueues(
                f"cannot declare queue '{name}': queue limit in {where} ({limit}) is reached"
            )


def check_exchange_limits(vhost: VHost, name: str) -> None:
    """Refuse to make one more exchange. Raises PreconditionFailed."""
    for limit, vhosts in (
        (vhost.limits.exchanges, (vhost,)),
        (vhost.broker.limits.exchanges, vhost.broker.vhosts.values()),
    ):
        if _reached(limit, (len(each.exchanges) for each in vhosts)):
            raise PreconditionFailed(
                f"cannot declare exchange '{name}' in vhost '{vhost.name}': "
                f"exchange limit of {limit} is reached"
            )


def check_connection_limits(vhost: VHost, user: str, own: int | None) -> None:
    """Refuse to open one more connection; `own` is the user's limit. Raises NotAllowed."""
    broker = vhost.broker
    limit = broker.limits.connections
    if _reached(limit, (len(each.connections) for each in broker.vhosts.values())):
        raise TooManyConnections(f"connection refused: node connection limit ({limit}) is reached")
    limit = vhost.limits.connections
    if _reached(limit, (len(vhost.connections),)):
        raise TooManyConnections(
            f"access to vhost '{vhost.name}' refused for user '{user}': "
            f"connection limit ({limit}) is reached"
        )
    if _reached(own, (each.user == user for each in broker.connections())):
        raise TooManyConnections(
            f"connection refused for user '{user}': user connection limit ({own}) is reached"
        )


def check_channel_limits(broker: BrokerModel, user: str) -> None:
    """Refuse to open one more channel of a user. Raises NotAllowed."""
    limit = broker.parameters.get((None, USER_LIMITS, user), {}).get("max-channels")
    if _reached(limit, (len(each.channels) for each in broker.connections() if each.user == user)):
        raise NotAllowed(
            f"number of channels opened for user '{user}' has reached the maximum allowed user "
            f"limit of ({limit})"
        )


def check_size(size: int, most: int) -> None:
    """Refuse a body of so many bytes where that is more than may be."""
    if size > most:
        raise noted(
            PreconditionFailed(f"message size {size} is larger than configured max size {most}"),
            lambda other: size <= other.max_message_size,
        )


def _reached(limit: int | None, counts: Iterable[int]) -> bool:
    """Without a limit nothing is counted: making one more must not look at all others."""
    return limit is not None and 0 <= limit <= sum(counts)
