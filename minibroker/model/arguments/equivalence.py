"""Equivalence checks for redeclared queues and exchanges.

Source: RabbitMQ's `rabbit_misc` (`assert_args_equivalence`, `assert_field_equivalence`), including
its two error wordings. If both declarations have an argument, the error shows only the values. If
one lacks it, the error also shows the type of the other's value.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...errors import PreconditionFailed
from ...wire.fields import FieldValue, Table, same_value, type_name
from ..profile import Profile
from .formatting import erlang_term, resource_label
from .settings import QueueDeclaration
from .table import queue_arguments_for

if TYPE_CHECKING:
    from ..exchanges.exchange import Exchange, ExchangeDeclaration

RELAXED_ARGUMENTS = (
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-single-active-consumer",
    "x-message-ttl",
)
"""The only arguments compared when a quorum queue may be redeclared as a classic queue."""


def check_equivalent_queue(
    current: QueueDeclaration, requested: QueueDeclaration, profile: Profile
) -> None:
    """Raise `PreconditionFailed` if a redeclaration differs from the existing queue.

    Compares `durable`, `auto_delete` and the arguments that the existing queue's type supports
    (semantics.md 29 to 31). The caller checks exclusivity beforehand, as a matter of access.
    """
    label = str(current)
    as_classic = current.kind == "quorum" and requested.arguments.get("x-queue-type") == "classic"
    if as_classic and profile.quorum_relaxed_redeclare:
        for key in RELAXED_ARGUMENTS:
            _check_argument(key, label, current.arguments, requested.arguments)
        return
    _check_property("durable", label, current.survives_restart, requested.survives_restart)
    _check_property("auto_delete", label, current.auto_delete, requested.auto_delete)
    defaults: Table = {"x-queue-type": "classic"} if profile.untyped_is_classic else {}
    current_arguments, requested_arguments = (
        {**defaults, **current.arguments},
        {**defaults, **requested.arguments},
    )
    for key in queue_arguments_for(current.kind, profile):
        _check_argument(key, label, current_arguments, requested_arguments)


def check_equivalent_exchange(
    current: Exchange | ExchangeDeclaration, requested: ExchangeDeclaration, vhost: str = "/"
) -> None:
    """Raise `PreconditionFailed` if a redeclaration differs from the existing exchange.

    Compares `type`, `durable`, `auto_delete`, `internal` and the alternate exchange (semantics.md
    29, 30).
    """
    label = resource_label("exchange", current.name, vhost)
    _check_property("type", label, current.type, requested.type)
    _check_property("durable", label, current.durable, requested.durable)
    _check_property("auto_delete", label, current.auto_delete, requested.auto_delete)
    _check_property("internal", label, current.internal, requested.internal)
    _check_argument("alternate-exchange", label, current.arguments, requested.arguments)


def _check_property(name: str, label: str, current: str | bool, requested: str | bool) -> None:
    if current != requested:
        raise _inequivalent_error(name, label, _format_value(requested), _format_value(current))


def _check_argument(key: str, label: str, current: Table, requested: Table) -> None:
    if key not in current and key not in requested:
        return
    if key in current and key in requested:
        if not same_value(current[key], requested[key]):
            raise _inequivalent_error(
                key, label, _format_value(requested[key]), _format_value(current[key])
            )
        return
    if key == "x-queue-type" and current.get(key, requested.get(key)) == "classic":
        return
    raise _inequivalent_error(
        key, label, _format_with_type(requested, key), _format_with_type(current, key)
    )


def _inequivalent_error(key: str, label: str, requested: str, current: str) -> PreconditionFailed:
    return PreconditionFailed(
        f"inequivalent arg '{key}' for {label}: received {requested} but current is {current}"
    )


def _format_value(value: FieldValue) -> str:
    return "none" if value is None else f"'{_value_to_str(value)}'"


def _format_with_type(arguments: Table, key: str) -> str:
    if key not in arguments:
        return "none"
    value = arguments[key]
    return f"the value '{_value_to_str(value)}' of type '{type_name(value)}'"


def _value_to_str(value: FieldValue) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    return erlang_term(value)
