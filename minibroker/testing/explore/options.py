"""The arguments of the `broker_explore` marker."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, fields
from functools import partial
from typing import Any

from ...common.advice import list_choices
from ...model.connection import Connection
from ..faults.trigger import connection_matches
from ..matching import require_list
from ..waiting.settling import matches_any
from .failures import FAILURE_NAMES

CONTROL_TRAFFIC = ("*.pidbox", "celeryev", "celeryev.*", "amq.rabbitmq.reply-to*")
"""Queues and exchanges whose messages may be lost by design."""
LISTS = ("exclude_connections", "exclude_queues", "exclude_faults", "include_connections")


@dataclass(slots=True, kw_only=True)
class Options:
    """The settings for exploring one test. docs/testing/fault-exploration.md describes them."""

    exclude_connections: Collection[str] = ()
    exclude_queues: Collection[str] = ()
    exclude_faults: Collection[str] = ()
    include_connections: Collection[str] = ()
    exactly_once: bool = False
    allow_publish_errors: bool = False
    supervised: bool = False
    reconnect_timeout: float = 12.0
    always: bool = True
    skip: bool = False
    _matched: set[tuple[str, str]] = field(default_factory=set, init=False)

    @classmethod
    def parse(cls, given: Mapping[str, Any]) -> Options:
        """Create the options from a marker's arguments. Raises ValueError or TypeError."""
        known = [each.name for each in fields(cls) if each.init]
        for name in given.keys() - known:
            raise ValueError(f"unknown argument {name!r}{list_choices(name, known)}")
        options = cls(**given)
        for name in LISTS:
            values = list(require_list(name, getattr(options, name)))
            if not all(isinstance(each, str) for each in values):
                raise TypeError(f"{name} must be a list of names or glob patterns, not {values!r}")
            setattr(options, name, values)
        for name in options.exclude_faults:
            if not any(_selects(name, each) for each in FAILURE_NAMES):
                raise ValueError(f"unknown fault {name!r}{list_choices(name, FAILURE_NAMES)}")
        timeout: object = options.reconnect_timeout
        if not isinstance(timeout, int | float) or not timeout > 0:
            raise ValueError(f"reconnect_timeout must be a number of seconds, not {timeout!r}")
        return options

    def excludes_fault(self, name: str) -> bool:
        """Return whether the test has excluded a kind of failure."""
        return any(_selects(each, name) for each in self.exclude_faults)

    def excludes_queue(self, name: str) -> bool:
        """Return whether a queue or an exchange is exempt from faults."""
        is_listed = self._matches("exclude_queues", lambda pattern: matches_any(name, [pattern]))
        return is_listed or matches_any(name, CONTROL_TRAFFIC)

    def lists(self, option: str, connection: Connection) -> bool:
        """Return whether `include_connections` or `exclude_connections` names a connection."""
        return self._matches(option, partial(_is_named, connection))

    def _matches(self, option: str, test: Callable[[str], bool]) -> bool:
        found = {(option, pattern) for pattern in getattr(self, option) if test(pattern)}
        self._matched |= found
        return bool(found)

    def pattern_use(self) -> dict[str, bool]:
        """Return whether each pattern for queues and connections has matched so far."""
        return {
            f"{pattern!r} in {option}": (option, pattern) in self._matched
            for option in LISTS
            if option != "exclude_faults"
            for pattern in getattr(self, option)
        }


def _selects(pattern: str, fault: str) -> bool:
    return matches_any(fault, [pattern, f"{pattern}-*"])


def _is_named(connection: Connection, pattern: str) -> bool:
    return connection_matches(lambda name: matches_any(name, [pattern]), connection)
