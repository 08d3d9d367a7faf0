"""The arguments of the `broker_explore` marker, which a project can also set for all tests."""

from __future__ import annotations

import ast
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, fields
from functools import partial
from typing import Any

from ...common.advice import list_choices
from ...model.connection import Connection
from ..faults.trigger import connection_matches
from ..matching import require_list
from ..waiting.activity import matches_any
from .failures import FAILURE_NAMES, is_control_traffic

LISTS = ("exclude_connections", "exclude_queues", "exclude_faults", "include_connections")
REMOVED = {
    "outages": "outages are always explored: remove it, or write exclude_faults=['outage']",
    "allow_undecided": "a fault that no test decides always fails the run: remove it, or accept "
    "the finding with a baseline, exclude_faults or exclude_queues",
}


@dataclass(slots=True, kw_only=True)
class Options:
    """The settings for exploring one test. docs/testing/fault-exploration.md describes them."""

    exclude_connections: Collection[str] = ()
    exclude_queues: Collection[str] = ()
    exclude_faults: Collection[str] = ()
    include_connections: Collection[str] = ()
    shared_connections: bool | None = None
    exactly_once: bool = False
    allow_publish_errors: bool = True
    supervised: bool = False
    reconnect_timeout: float = 12.0
    restart_downtime: float = 0.5
    rerun_timeout: float | None = None
    always: bool = True
    skip: bool = False
    _matched: set[tuple[str, str]] = field(default_factory=set, init=False)

    @classmethod
    def parse(cls, given: Mapping[str, Any]) -> Options:
        """Create the options from a marker's arguments. Raises ValueError or TypeError."""
        known = [each.name for each in fields(cls) if each.init]
        for name in sorted(given.keys() - known):
            if name in REMOVED:
                raise ValueError(f"the option {name} no longer exists, because {REMOVED[name]}")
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
        options._check_seconds()
        return options

    def _check_seconds(self) -> None:
        for name in ("reconnect_timeout", "restart_downtime", "rerun_timeout"):
            value: object = getattr(self, name)
            is_off = (name, value) in (("restart_downtime", 0), ("rerun_timeout", None))
            if not (is_off or (isinstance(value, int | float) and value > 0)):
                raise ValueError(f"{name} must be a number of seconds, not {value!r}")

    def excludes_fault(self, name: str) -> bool:
        """Return whether the test has excluded a kind of failure."""
        return any(_selects(each, name) for each in self.exclude_faults)

    def excludes_queue(self, name: str) -> bool:
        """Return whether a queue or an exchange is exempt from faults."""
        is_listed = self._matches("exclude_queues", lambda pattern: matches_any(name, [pattern]))
        return is_listed or is_control_traffic(name)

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


def parse_settings(lines: Iterable[str]) -> dict[str, Any]:
    """Return the arguments in lines such as `supervised=True`. Raises ValueError or TypeError."""
    settings: dict[str, Any] = {}
    for line in lines:
        try:
            call = ast.parse(f"marker({line}\n)", mode="eval").body
            if not isinstance(call, ast.Call) or call.args:
                raise SyntaxError(line)
            settings |= {str(each.arg): ast.literal_eval(each.value) for each in call.keywords}
        except SyntaxError, ValueError:
            raise ValueError(
                f"cannot read {line!r}: write each option as in the broker_explore marker, such as "
                "supervised=True or exclude_faults=['nack']"
            ) from None
    Options.parse(settings)
    return settings


def _selects(pattern: str, fault: str) -> bool:
    return matches_any(fault, [pattern, f"{pattern}-*"])


def _is_named(connection: Connection, pattern: str) -> bool:
    return connection_matches(lambda name: matches_any(name, [pattern]), connection)
