"""Whether a name fits a pattern, by one of several kinds of patterns.

`glob` is that of file names, `pcre` a regular expression that fits the beginning. Packages add more
by entry points of the group `kombu.matchers`, which lead to `(function,)`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from fnmatch import fnmatch
from typing import Any

from .extensions import offered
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
    """There is no kind of pattern of that name."""


class MatcherRegistry:
    """Functions by the names of the kinds of patterns."""

    MatcherNotInstalled = MatcherNotInstalled
    matcher_pattern_first = ("pcre",)
    """The kinds whose functions get the pattern first, and then the name."""

    def __init__(self, group: str | None = None) -> None:
        """`group` names the entry points of what installed packages offer."""
        self._group = group
        self._matchers: dict[str, Callable[..., Any]] = {}

    def register(self, name: str, matcher: Callable[..., Any]) -> None:
        """Add a kind, or replace it: `matcher(name, pattern)` says whether they fit."""
        self._matchers[name] = matcher

    def unregister(self, name: str) -> None:
        """Remove a kind."""
        self._found(name)
        del self._matchers[name]

    def match(
        self,
        data: str | bytes,
        pattern: str | bytes,
        matcher: str | None = None,
        matcher_kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        """Whether a name fits a pattern: by `glob`, or the kind that `matcher` names."""
        kind = matcher or "glob"
        both = bytes_to_str(data), bytes_to_str(pattern)
        fits = self._found(kind)
        return fits(
            *(reversed(both) if kind in self.matcher_pattern_first else both),
            **(matcher_kwargs or {}),
        )

    def _found(self, name: str) -> Callable[..., Any]:
        if name not in self._matchers and self._group is not None:
            for each, (matcher, *_) in offered(self._group).items():
                self._matchers.setdefault(each, matcher)
        if name not in self._matchers:
            raise MatcherNotInstalled(
                f"no matcher {name!r} (there are {', '.join(self._matchers)})"
            )
        return self._matchers[name]


registry = MatcherRegistry("kombu.matchers")
"""The kinds of this process."""

match = registry.match
register = registry.register
unregister = registry.unregister


def register_glob() -> None:
    """Add `glob`, in place of what has that name."""
    register("glob", fnmatch)


def register_pcre() -> None:
    """Add `pcre`, in place of what has that name."""
    register("pcre", re.match)


register_glob()
register_pcre()
