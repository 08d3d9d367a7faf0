"""Keeps the reruns of a test from changing a broker that the whole test session shares.

A rerun starts with the messages that the first run started with. Afterward, the broker has the
topology and the messages that the first run left, so later tests behave as without exploration.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ...model.connection import Connection
from ...model.exchanges import Binding, Destination, Exchange, ExchangeDeclaration
from ...model.message import Message
from ...model.queues import BaseQueue
from ...model.queues.listing import ready_entries
from ...model.vhost import VHost
from ..faults.faulty_socket import abort_connection
from ..kit_broker import TestBroker
from ..waiting.deadline import Deadline
from ..watching.messages import original_of
from .application import Application


@dataclass(slots=True)
class Contents:
    """The contents of one virtual host. The objects may since have been deleted from it."""

    queues: dict[str, BaseQueue] = field(default_factory=dict)
    exchanges: dict[str, Exchange] = field(default_factory=dict)
    bindings: list[Binding] = field(default_factory=list)
    messages: dict[str, list[Message]] = field(default_factory=dict)


def capture(broker: TestBroker) -> dict[str, Contents]:
    """Return the contents of each virtual host."""
    broker._activity.read_pending()
    with broker._model.lock:
        return {
            name: Contents(
                dict(vhost.queues),
                dict(vhost.exchanges),
                _bindings_in(vhost),
                {each.name: _messages_in(each) for each in vhost.queues.values()},
            )
            for name, vhost in broker.vhosts.items()
        }


def for_rerun(before: dict[str, Contents], after: dict[str, Contents]) -> dict[str, Contents]:
    """Return the earlier messages with both topologies, because clients cache declarations."""
    return {
        name: Contents(
            old.queues | new.queues,
            old.exchanges | new.exchanges,
            old.bindings + new.bindings,
            old.messages,
        )
        for name, new in after.items()
        for old in [before.get(name, Contents())]
    }


def restore(broker: TestBroker, state: dict[str, Contents]) -> None:
    """Restore the captured contents, except for the queues that a connection is using."""
    broker._activity.read_pending()
    with broker._model.lock:
        for name, vhost in broker.vhosts.items():
            if name in state:
                broker.recorder.forget(name)
                with broker.recorder.paused():
                    _remove_additions(vhost, state[name])
                    _add_missing(vhost, state[name])
                    _restore_messages(vhost, state[name])


def remove_leftovers(application: Application, is_abandoned: bool) -> None:
    """Disconnect the clients of a finished run that would take the messages of the next one.

    Unless the run `is_abandoned` before its own clean-up, a client that still works is left alone.
    """
    model, deadline = application.broker._model, Deadline(None if is_abandoned else 0)
    with model.lock:
        for connection in set(model.connections()) - application.older:
            if _is_in_the_way(application, connection, is_abandoned):
                abort_connection(connection)
    while True:  # a consumer on a pooled connection may have been stopped, but not joined
        with model.lock:
            if not any(
                it.channel.connection in application.older for it in application.new_consumers()
            ):
                return
        if not deadline.pause():
            return


def _is_in_the_way(application: Application, connection: Connection, is_abandoned: bool) -> bool:
    origin = application.origin_of(connection)
    lifetime, consumer = origin.lifetime, origin.supervised
    if lifetime is not None and lifetime.fixture is not None:
        return False
    if consumer is not None and not (consumer.is_stopped or consumer.has_ended):
        return False  # the teardown has not stopped it, so later runs require it
    queues = [it.queue for each in connection.channels for it in each.consumers.values()]
    has_deliveries = any(each._unacked for each in connection.channels)
    if is_abandoned:
        return has_deliveries or bool(queues)
    competes = has_deliveries or not all(each.declaration.exclusive for each in queues)
    return competes and not application.can_run(connection)


def _bindings_in(vhost: VHost) -> list[Binding]:
    return [it for each in vhost.exchanges.values() if each.name for it in each.bindings]


def _messages_in(queue: BaseQueue) -> list[Message]:
    return [] if queue.kind == "stream" else list(map(original_of, ready_entries(queue)))


def _is_in_use(destination: Destination) -> bool:
    return isinstance(destination, BaseQueue) and bool(destination.consumers or destination.owner)


def _key_of(binding: Binding) -> tuple[object, ...]:
    end = binding.destination
    route = binding.source.name, isinstance(end, Exchange), end.name, binding.routing_key
    return *route, repr(binding.arguments)


def _remove_additions(vhost: VHost, contents: Contents) -> None:
    for queue in list(vhost.queues.values()):
        if queue.name not in contents.queues and not _is_in_use(queue):
            vhost.remove_queue(queue)
    expected = set(map(_key_of, contents.bindings))
    for each in _bindings_in(vhost):
        if _key_of(each) not in expected and not _is_in_use(each.destination):
            vhost.unbind(each.source, each.destination, each.routing_key, each.arguments)
    for name in vhost.exchanges.keys() - contents.exchanges.keys():
        if name in vhost.exchanges and not vhost.exchanges[name].is_bound:
            vhost.remove_exchange(vhost.exchanges[name])


def _add_missing(vhost: VHost, contents: Contents) -> None:
    for name, it in contents.exchanges.items():
        if name not in vhost.exchanges:
            fields = it.type, it.durable, it.auto_delete, it.internal, it.arguments
            vhost.add_exchange(ExchangeDeclaration(name, *fields))
    for name, queue in contents.queues.items():
        if name not in vhost.queues and not queue.declaration.exclusive:
            vhost.add_queue(queue.declaration, queue.declared_settings)
    for each in contents.bindings:
        ends = vhost.exchanges if isinstance(each.destination, Exchange) else vhost.queues
        if (end := ends.get(each.destination.name)) is not None:
            vhost.bind(vhost.exchanges[each.source.name], end, each.routing_key, each.arguments)


def _restore_messages(vhost: VHost, contents: Contents) -> None:
    for queue in list(vhost.queues.values()):
        if _messages_in(queue) != (messages := contents.messages.get(queue.name, [])):
            queue.purge()
            for message in messages:
                queue.push(message)
