"""A registry of functions that match names against patterns.

`glob` matches shell-style wildcards. `pcre` matches a regular expression at the start of the name.
Installed packages can add matchers through the entry point group `kombu.matchers`. Each entry point
refers to a tuple `(function,)`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from fnmatch import fnmatch
from typing import Any

from minibroker.common.entry_points import load_entry_points

from .utils.encoding import bytes_to_str

__all__ = [
    "MatcherNotInstalled",
    "MatcherRegistry",
    "match",
    "register",
    "register_glob",
    "register_pcre",
    "registry",
    "unregister",
]


class MatcherNotInstalled(Exception):
    """No matcher with the requested name is registered."""


class MatcherRegistry:
    """A registry of pattern-matching functions, looked up by name."""

    MatcherNotInstalled = MatcherNotInstalled
    matcher_pattern_first = ("pcre",)
    """The matchers that take the pattern as their first argument and the name as their second."""

    def __init__(self, group: str | None = None) -> None:
        """Create an empty registry. `group` is the entry point group to search for matchers."""
        self._group = group
        self._matchers: dict[str, Callable[..., Any]] = {}

    def register(self, name: str, matcher: Callable[..., Any]) -> None:
        """Register or replace a matcher, which is called as `matcher(data, pattern)`."""
        self._matchers[name] = matcher

    def unregister(self, name: str) -> None:
        """Remove a matcher. Raises `MatcherNotInstalled` if it is unknown."""
        self._lookup(name)
        del self._matchers[name]

    def match(
        self,
        data: str | bytes,
        pattern: str | bytes,
        matcher: str | None = None,
        matcher_kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        """Match `data` against `pattern` with the named matcher, which defaults to `glob`."""
        kind = matcher or "glob"
        arguments = bytes_to_str(data), bytes_to_str(pattern)
        function = self._lookup(kind)
        return function(
            *(reversed(arguments) if kind in self.matcher_pattern_first else arguments),
            **(matcher_kwargs or {}),
        )

    def _lookup(self, name: str) -> Callable[..., Any]:
        if name not in self._matchers and self._group is not None:
            for each, (matcher, *_) in load_entry_points(self._group).items():
                self._matchers.setdefault(each, matcher)
        if name not in self._matchers:
            raise MatcherNotInstalled(
                f"unknown matcher {name!r} (available: {', '.join(self._matchers)})"
            )
        return self._matchers[name]


registry = MatcherRegistry("kombu.matchers")
"""The process-wide matcher registry."""

match = registry.match
register = registry.register
unregister = registry.unregister


def register_glob() -> None:
    """Register the `glob` matcher, replacing any matcher with that name."""
    register("glob", fnmatch)


def register_pcre() -> None:
    """Register the `pcre` matcher, replacing any matcher with that name."""
    register("pcre", re.match)


register_glob()
register_pcre()
