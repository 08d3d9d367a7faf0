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
from .settings import QueueDeclaration
from .table import kind_arguments
from .texts import erlang_term, resource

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
    where = str(current)
    as_classic = current.kind == "quorum" and requested.arguments.get("x-queue-type") == "classic"
    if as_classic and profile.quorum_relaxed_redeclare:
        for key in RELAXED_ARGUMENTS:
            _check_argument(key, where, current.arguments, requested.arguments)
        return
    _check_property("durable", where, current.lasting, requested.lasting)
    _check_property("auto_delete", where, current.auto_delete, requested.auto_delete)
    usual: Table = {"x-queue-type": "classic"} if profile.untyped_is_classic else {}
    there, asked = {**usual, **current.arguments}, {**usual, **requested.arguments}
    for key in kind_arguments(current.kind, profile):
        _check_argument(key, where, there, asked)


def check_equivalent_exchange(
    current: Exchange | ExchangeDeclaration, requested: ExchangeDeclaration, vhost: str = "/"
) -> None:
    """Raise `PreconditionFailed` if a redeclaration differs from the existing exchange.

    Compares `type`, `durable`, `auto_delete`, `internal` and the alternate exchange (semantics.md
    29, 30).
    """
    where = resource("exchange", current.name, vhost)
    _check_property("type", where, current.type, requested.type)
    _check_property("durable", where, current.durable, requested.durable)
    _check_property("auto_delete", where, current.auto_delete, requested.auto_delete)
    _check_property("internal", where, current.internal, requested.internal)
    _check_argument("alternate-exchange", where, current.arguments, requested.arguments)


def _check_property(name: str, where: str, current: str | bool, requested: str | bool) -> None:
    if current != requested:
        raise _inequivalent(name, where, _bare(requested), _bare(current))


def _check_argument(key: str, where: str, current: Table, requested: Table) -> None:
    if key not in current and key not in requested:
        return
    if key in current and key in requested:
        if not same_value(current[key], requested[key]):
            raise _inequivalent(key, where, _bare(requested[key]), _bare(current[key]))
        return
    if key == "x-queue-type" and current.get(key, requested.get(key)) == "classic":
        return
    raise _inequivalent(key, where, _typed(requested, key), _typed(current, key))


def _inequivalent(key: str, where: str, requested: str, current: str) -> PreconditionFailed:
    return PreconditionFailed(
        f"inequivalent arg '{key}' for {where}: received {requested} but current is {current}"
    )


def _bare(value: FieldValue) -> str:
    return "none" if value is None else f"'{_printed(value)}'"


def _typed(arguments: Table, key: str) -> str:
    if key not in arguments:
        return "none"
    value = arguments[key]
    return f"the value '{_printed(value)}' of type '{type_name(value)}'"


def _printed(value: FieldValue) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    return erlang_term(value)
