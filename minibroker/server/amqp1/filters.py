"""Stream filters, which select the starting offset and the messages that a link receives.

Source: AMQP 1.0 part 3, 3.5.8; OASIS "AMQP Filter Expressions 1.0", section 4; RabbitMQ
documentation, "Stream Filtering"; RabbitMQ's `rabbit_amqp_session` for the allowed combinations.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple
from uuid import UUID

from ...wire.amqp1.records import MessageProperties
from ...wire.amqp1.sections import Sections
from ...wire.amqp1.values import Described, Symbol, UnsignedLong
from .conversion import to_field
from .sql import BadExpression, compile_filter

type Matches = Callable[[Sections], bool]
PROPERTIES, APPLICATION, SQL = "properties", "application-properties", "sql"
EXPRESSIONS: dict[object, str] = {
    "amqp:properties-filter": PROPERTIES,
    0x173: PROPERTIES,
    "amqp:application-properties-filter": APPLICATION,
    0x174: APPLICATION,
    "amqp:sql-filter": SQL,
    0x120: SQL,
}
SQL_NAME = "sql-filter"
"""The name that an SQL filter must have."""
MAX_FILTER_FIELDS = 16
"""Maximum number of fields in one property filter."""
FIELDS: dict[str, tuple[object, ...]] = {
    **{name.replace("_", "-"): (kind,) for name, _, kind in MessageProperties.layout},
    **dict.fromkeys(("message-id", "correlation-id"), (UnsignedLong, UUID, bytes, str)),
}
"""The filterable message properties, and the value types that a filter may use for each."""


def _is_offset(value: Any) -> bool:
    is_number = isinstance(value, int) and not isinstance(value, bool)
    return isinstance(value, str) or (is_number and value >= 0)


ARGUMENTS: dict[object, tuple[str, Callable[[Any], bool]]] = {
    "rabbitmq:stream-offset-spec": ("x-stream-offset", _is_offset),
    "rabbitmq:stream-filter": ("x-stream-filter", lambda value: type(value) in {str, list}),
    "rabbitmq:stream-match-unfiltered": (
        "x-stream-match-unfiltered",
        lambda value: isinstance(value, bool),
    ),
}
"""For each filter descriptor, the equivalent consumer argument and a validator for its value."""


class Filters(NamedTuple):
    """The supported subset of the filters that a client requested."""

    accepted: dict[Any, Any]
    """The filters echoed in the `attach` reply. Omitting one marks it as not in effect (3.5.3)."""
    arguments: dict[str, Any]
    """The consumer arguments that implement the offset and filter-value filters."""
    matches: tuple[Matches, ...]
    """Predicates that a message must all satisfy."""


def choose_filters(
    requested: dict[Any, Any], is_stream: bool, now: Callable[[], int], log: Callable[[str], None]
) -> Filters:
    """Select the filters that apply to a link. `log` receives the error of an invalid SQL filter.

    If two filters address the same section, the later one wins. An SQL filter cannot be combined
    with property filters.
    """
    names, arguments = set(), {}
    matches: dict[str, Matches] = {}
    for name, value in reversed(requested.items()):
        kind, filter_value = value if isinstance(value, Described) else (name, value)
        if not is_stream or not isinstance(kind, str | int):
            continue
        if kind in ARGUMENTS:
            argument, fits = ARGUMENTS[kind]
            if fits(filter_value):
                arguments[argument] = to_field(filter_value)
                names.add(name)
            continue
        section = EXPRESSIONS.get(kind, "") if isinstance(value, Described) else ""
        if section in matches or SQL in matches or (section == SQL and matches):
            continue
        found = (
            _sql(str(name), filter_value, now, log)
            if section == SQL
            else _fields(section, filter_value)
        )
        if found is not None:
            matches[section] = found
            names.add(name)
    accepted = {name: value for name, value in requested.items() if name in names}
    return Filters(accepted, arguments, tuple(matches.values()))


def _sql(
    name: str, filter_value: Any, now: Callable[[], int], log: Callable[[str], None]
) -> Matches | None:
    """Compile an SQL filter to a predicate, or return `None` if it is invalid."""
    if name != SQL_NAME or not isinstance(filter_value, str):
        return None
    try:
        return compile_filter(filter_value, now)
    except BadExpression as error:
        log(str(error))
        return None


def _fields(section: str, requested: Any) -> Matches | None:
    """Build a predicate that compares a section's fields; `None` for an invalid filter."""
    if not isinstance(requested, dict) or not 0 < len(requested) <= MAX_FILTER_FIELDS:
        return None
    if any(type(each) is str and _has_unknown_modifier(each) for each in requested.values()):
        return None
    if section == APPLICATION and all(type(name) is str for name in requested):
        return lambda message: all(
            name in message.application and _matches(each, message.application[name])
            for name, each in requested.items()
        )
    if section == PROPERTIES and all(
        type(name) is Symbol and type(each) in FIELDS.get(name, ())
        for name, each in requested.items()
    ):
        fields = {name.replace("-", "_"): each for name, each in requested.items()}
        return lambda message: all(
            _matches(each, getattr(message.properties, name)) for name, each in fields.items()
        )
    return None


def _has_unknown_modifier(text: str) -> bool:
    return text.startswith("&") and not text.startswith(("&&", "&p:", "&s:"))


def _matches(requested: Any, found: Any) -> bool:
    if requested is None:
        return True
    if not isinstance(requested, str):
        return isinstance(requested, bool) is isinstance(found, bool) and bool(requested == found)
    if not isinstance(found, str):
        return False
    if isinstance(requested, Symbol):
        return found == requested
    if requested.startswith("&p:"):
        return found.startswith(requested[3:])
    if requested.startswith("&s:"):
        return found.endswith(requested[3:])
    return found == (requested[1:] if requested.startswith("&&") else requested)
