"""Copies a broker's definitions, without messages, so that changes can be tried in a dry run."""

from __future__ import annotations

from dataclasses import replace

from ..model.broker_model import BrokerModel
from ..model.connection import Connection
from ..model.exchanges import Exchange, ExchangeDeclaration
from ..model.vhost import VHost


def copy_definitions(source: BrokerModel, to: BrokerModel) -> None:
    """Copy all definitions from one broker model into another that is not in use yet.

    Limits and declaration rules are not checked, because the objects already exist in `source`. The
    lock of `source` is held only while one user or one virtual host's objects are listed.
    """
    with source.lock:
        to.limits = replace(source.limits)
        to.default_queue_type = source.default_queue_type
        to.users.implicit_guest = source.users.implicit_guest
        to.parameters.update(source.parameters)
        users, vhosts = list(source.users.by_name.values()), list(source.vhosts.values())
    for user in users:
        with source.lock:
            to.users.by_name[user.name] = user.copy()
    for vhost in vhosts:
        with source.lock:
            declarations = _Declarations(vhost)
        declarations.copy_to(to.add_vhost(vhost.name))


class _Declarations:
    """A snapshot of the definitions in one virtual host."""

    def __init__(self, vhost: VHost) -> None:
        self.limits = replace(vhost.limits)
        self.policies = vhost.policies.copy()
        self.exchanges = [each for each in vhost.exchanges.values() if each.name]
        self.queues = [
            (each.declaration, each.declared_settings, each.owner) for each in vhost.queues.values()
        ]
        self.bindings = [binding for each in self.exchanges for binding in each.bindings]

    def copy_to(self, to: VHost) -> None:
        """Re-create the definitions in an empty virtual host."""
        to.limits, to.policies = self.limits, self.policies
        for each in self.exchanges:
            if each.name not in to.exchanges:
                flags = each.durable, each.auto_delete, each.internal
                to.add_exchange(ExchangeDeclaration(each.name, each.type, *flags, each.arguments))
        placeholder_owner = Connection(to)
        for declaration, settings, owner in self.queues:
            to.install_queue(
                declaration, settings, None if owner is None else placeholder_owner, None
            )
        for binding in self.bindings:
            ends = to.exchanges if isinstance(binding.destination, Exchange) else to.queues
            source, end = to.exchanges[binding.source.name], ends[binding.destination.name]
            to.bind(source, end, binding.routing_key, binding.arguments)
