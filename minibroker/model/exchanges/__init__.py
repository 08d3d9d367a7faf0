"""The exchange types, and the factory that creates an exchange from its declaration."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...errors import PreconditionFailed
from ...jobs.names import part_named
from ..profile import Profile, with_profile_hint
from .consistent_hash import ConsistentHashExchange
from .delayed import DelayedExchange, JobTimer
from .direct import DefaultExchange, DirectExchange
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration
from .fanout import FanoutExchange
from .headers import HeadersExchange
from .picking import LocalRandomExchange, ModulusHashExchange, PickingExchange
from .topic import TopicExchange

if TYPE_CHECKING:
    from ..vhost import VHost

__all__ = [
    "TYPES",
    "Binding",
    "ConsistentHashExchange",
    "DefaultExchange",
    "DelayedExchange",
    "Destination",
    "DirectExchange",
    "Exchange",
    "ExchangeDeclaration",
    "FanoutExchange",
    "HeadersExchange",
    "ModulusHashExchange",
    "PickingExchange",
    "TopicExchange",
    "check_type",
    "create",
]


def create(declaration: ExchangeDeclaration, vhost: VHost) -> Exchange:
    """Create an exchange of the declared type.

    A type that only other profiles support is accepted here, because the exchange may date from
    before a restart. Raises the profile's error for an unknown type (semantics.md 42), and
    `PreconditionFailed` for arguments that are invalid for the type.
    """
    if declaration.type not in TYPES:
        check_type(declaration.type, vhost.profile)
    return TYPES[declaration.type](declaration, vhost)


def check_type(name: str, profile: Profile) -> None:
    """Raise the profile's error if it does not support an exchange type (semantics.md 42)."""
    if not _is_known(name, profile):
        adjective = "unknown" if name else "invalid"  # in Erlang, the empty atom always exists
        raise with_profile_hint(
            profile.unknown_exchange_type_error(f"{adjective} exchange type '{name}'"),
            lambda other: _is_known(name, other),
        )


def _is_known(name: str, profile: Profile) -> bool:
    return name in TYPES and (
        name not in _PROFILE_DEPENDENT_TYPES or name in profile.newer_exchange_types
    )


def _create_delayed(declaration: ExchangeDeclaration, vhost: VHost) -> DelayedExchange:
    inner = declaration.arguments.get("x-delayed-type")
    if not isinstance(inner, str):
        raise PreconditionFailed(
            "Invalid argument, 'x-delayed-type' must be an existing exchange type"
        )
    # Nesting delayed exchanges is pointless: a message that the outer one releases has no delay
    # left.
    if inner not in TYPES or inner == DelayedExchange.type:
        raise PreconditionFailed(f"unknown exchange type '{inner}'")
    kind = JobTimer if part_named(declaration.name).role == "timer" else DelayedExchange
    return kind(declaration, vhost, TYPES[inner](declaration, vhost))


TYPES: dict[str, Callable[[ExchangeDeclaration, VHost], Exchange]] = {
    DirectExchange.type: DirectExchange,
    FanoutExchange.type: FanoutExchange,
    TopicExchange.type: TopicExchange,
    HeadersExchange.type: HeadersExchange,
    ConsistentHashExchange.type: ConsistentHashExchange,
    DelayedExchange.type: _create_delayed,
    LocalRandomExchange.type: LocalRandomExchange,
    ModulusHashExchange.type: ModulusHashExchange,
}
"""Exchange factories by type name."""
_PROFILE_DEPENDENT_TYPES = {LocalRandomExchange.type, ModulusHashExchange.type}
"""The types that are only available if the profile lists them."""
