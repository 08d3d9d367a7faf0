"""Converts a broker's state to plain values, so that two brokers can be compared."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from minibroker.model.exchanges import DelayedExchange
from minibroker.model.queues import Queue, QuorumQueue, Stream
from minibroker.model.queues.ready import TwoPriorityLevels

from ..broker.durable_state import message_values

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.model.exchanges import Exchange
    from minibroker.model.queues import BaseQueue, Entry
    from minibroker.model.vhost import VHost

__all__ = ["bodies", "contents"]


def contents(broker: Broker) -> dict[str, Any]:
    """Return a broker's durable and transient state, with times relative to its clock."""
    now = broker.clock.now()
    found: dict[str, Any] = {
        "limits": repr(broker._model.limits),
        "users": list(map(repr, broker.users.by_name.values())),
        "deadlines": [timer.when - now for timer in broker.timers if timer.when is not None],
    }
    for name, vhost in broker.vhosts.items():
        found[f"vhost {name}"] = (
            repr(vhost.limits),
            [repr(each) for each in vhost.policies.list()],
            [repr(each) for each in vhost.policies.list(operator=True)],
        )
        found |= _entities(name, vhost, now)
    return found


def _entities(name: str, vhost: VHost, now: int) -> dict[str, Any]:
    exchanges = {
        f"exchange {name} {key}": _exchange(each, now) for key, each in vhost.exchanges.items()
    }
    queues = {f"queue {name} {key}": _queue(each, now) for key, each in vhost.queues.items()}
    order = {f"order {name}": (list(exchanges), list(queues))}
    return exchanges | queues | order


def _exchange(exchange: Exchange, now: int) -> dict[str, Any]:
    held = exchange.all_held() if isinstance(exchange, DelayedExchange) else []
    return {
        "flags": (exchange.type, exchange.durable, exchange.auto_delete, exchange.internal),
        "arguments": exchange.arguments,
        "alternate": exchange.alternate,
        "bindings": [
            (
                type(each.destination).__name__,
                each.destination.name,
                each.routing_key,
                each.arguments,
            )
            for each in exchange.bindings
        ],
        "held": [(due - now, message_values(message)) for due, _, message in held],
    }


def _queue(queue: BaseQueue, now: int) -> dict[str, Any]:
    found: dict[str, Any] = {
        "declaration": repr(queue.declaration),
        "settings": (queue.declared_settings, queue.settings),
        "entries": [_entry(each, now) for each in entries(queue)],
        "expiry": None if queue.expiry_timer is None or queue.expiry_timer.when is None
        else queue.expiry_timer.when - now,
        "seq": queue.seq,
        "unacked": queue.unacked,
    }  # fmt: skip
    if isinstance(queue, Stream):
        found["offsets"] = queue.offsets.first, queue.offsets.next, queue.size
    if isinstance(queue, Queue):
        found["bytes"] = queue.ready_bytes
        due = None if queue.head_timer is None else queue.head_timer.when
        found["deadline"] = None if due is None else due - now
        found["turn"] = queue.ready.turn if isinstance(queue.ready, TwoPriorityLevels) else 0
    if isinstance(queue, QuorumQueue):
        delayed = sorted((timer.when or 0, each.seq, each) for each, timer in queue.delayed.items())
        found["delayed"] = [(when - now, _entry(each, now)) for when, _, each in delayed]
    return found


def entries(queue: BaseQueue) -> list[Entry]:
    """Return a queue's ready entries in delivery order."""
    if isinstance(queue, Stream):
        return [queue.offsets.at(each) for each in range(queue.offsets.first, queue.offsets.next)]
    assert isinstance(queue, Queue)
    return list(queue.ready)


def bodies(broker: Broker, queue: str, vhost: str = "/") -> list[bytes]:
    """Return the bodies of a queue's ready messages in delivery order."""
    return [each.message.body for each in entries(broker.vhosts[vhost].queues[queue])]


def _entry(entry: Entry, now: int) -> tuple[Any, ...]:
    message = message_values(entry.queue.original_message(entry))
    expires = None if entry.expires is None else entry.expires - now
    acquired = getattr(entry, "acquired", 0)
    return message, entry.seq, expires, entry.redelivered, entry.deliveries, acquired
