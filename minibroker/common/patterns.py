"""Matches names against users' regular expressions, within a limit on CPU time.

Policies, permissions and list filters all use this module. A search that reaches the limit counts
as no match, as in RabbitMQ.

A search of a name takes a few microseconds, and every search may take `QUICK_SECONDS`. Beyond that
it draws on a reserve that the whole process shares. So a request that searches 100,000 names, or
many patterns, gets the generous limit only a few times, and ordinary names keep matching after
other names have used up the reserve.
"""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Callable
from functools import lru_cache
from time import thread_time
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from .real_time import monotonic

if TYPE_CHECKING:
    import regex

type Matcher = Callable[[str], bool]
"""Returns whether a pattern matches anywhere in a name."""

MAX_SIZE = 66_000
"""Maximum size of a new pattern. A literal has size 2; RabbitMQ accepts about 32,000 of them."""
MAX_STORED_SIZE = 1_000_000
"""Maximum size of a stored pattern, which an earlier version may have accepted without a limit."""
QUICK_SECONDS = 0.002 if sys.platform == "win32" else 0.00025
"""The time that every search may take. On Windows, the engine's clock counts milliseconds."""
SECONDS_PER_CHARACTER = 1e-7
"""Added to `QUICK_SECONDS` for each character of the pattern, which may list thousands of names."""
RESERVE_SECONDS = 0.05
RESERVE_SHARE = 0.1
"""The rate at which the reserve refills, as a share of elapsed time."""

logger = logging.getLogger("minibroker.broker")

_PLAIN = r"\^?(?:[\w\-./:@ ](?!\*)|\\[^0-9A-Za-z]){0,255}+(?:\$|\.\*)?"
"""Patterns such as `.*` and `^jobs`, which cannot backtrack and so need no limit."""
_in_use: WeakValueDictionary[tuple[str, bool, int], _LimitedPattern] = WeakValueDictionary()
"""Many users and connections have the same pattern. The cache itself keeps no pattern alive."""


def compile_pattern(pattern: str, *, ignore_case: bool = False) -> Matcher:
    """Compile a user's regular expression. The result is thread-safe.

    Raises:
        ValueError: The pattern is invalid, unsupported or too large. The message gives the reason.
    """
    return _compile(pattern, ignore_case, MAX_SIZE)


def compile_stored_pattern(pattern: str) -> Matcher:
    """Compile a pattern that was accepted earlier. If that fails, log it and match no name."""
    try:
        return _compile(pattern, False, MAX_STORED_SIZE)
    except ValueError as error:
        _warn_once(pattern[:200], f"matches nothing, because it is not valid: {error}")
        return _PlainPattern(re.compile("(?!)"))


def _compile(pattern: str, ignore_case: bool, max_size: int) -> Matcher:
    if re.fullmatch(_PLAIN, pattern):
        return _PlainPattern(re.compile(pattern, re.IGNORECASE if ignore_case else 0))
    key = pattern, ignore_case, max_size
    matcher = _in_use.get(key)
    if matcher is None:
        from .pattern_syntax import translate  # noqa: PLC0415 -- slow to import

        compiled = _compile_with_engine(translate(pattern, max_size), ignore_case)
        matcher = _in_use[key] = _LimitedPattern(pattern, compiled)
    return matcher


def _compile_with_engine(translated: str, ignore_case: bool) -> regex.Pattern[str]:
    import regex  # noqa: PLC0415 -- takes 15 ms, and most programs have only plain patterns

    flags = regex.VERSION1 | (regex.IGNORECASE if ignore_case else 0)
    try:
        return regex.compile(translated, flags, cache_pattern=False)
    except regex.error as error:
        # `msg` omits the position, which refers to the translated pattern.
        reason = error.msg  # type: ignore[attr-defined]  # missing from the stubs
        raise ValueError(reason[:100]) from None


class _Reserve:
    """The CPU time that slow searches may use. A race between threads loses one update at most."""

    def __init__(self) -> None:
        self._seconds = RESERVE_SECONDS
        self._refilled_at = monotonic()

    def available(self) -> float:
        now = monotonic()
        refill = (now - self._refilled_at) * RESERVE_SHARE
        self._seconds, self._refilled_at = min(self._seconds + refill, RESERVE_SECONDS), now
        return self._seconds

    def spend(self, seconds: float) -> None:
        self._seconds = max(self._seconds - seconds, 0)


_reserve = _Reserve()


class _PlainPattern:
    __slots__ = ("_search",)

    def __init__(self, compiled: re.Pattern[str]) -> None:
        self._search = compiled.search

    def __call__(self, name: str) -> bool:
        return self._search(name) is not None


class _LimitedPattern:
    __slots__ = ("__weakref__", "_label", "_quick", "_search")

    def __init__(self, pattern: str, compiled: regex.Pattern[str]) -> None:
        self._label = pattern[:200]
        self._search = compiled.search
        self._quick = QUICK_SECONDS + len(pattern) * SECONDS_PER_CHARACTER

    def __call__(self, name: str) -> bool:
        try:
            # Positional for speed: string, pos, endpos, concurrent, partial, timeout.
            return self._search(name, None, None, False, False, self._quick) is not None
        except TimeoutError:
            return self._search_with_reserve(name)

    def _search_with_reserve(self, name: str) -> bool:
        # The engine's clock also runs for other threads, and on Windows for other programs. Only
        # this thread's CPU time counts, so that a busy machine cannot deny a permission.
        limit = timeout = self._quick + _reserve.available()
        start = thread_time()
        try:
            while thread_time() - start < 0.9 * limit:
                try:
                    return self._search(name, concurrent=False, timeout=timeout) is not None
                except TimeoutError:
                    timeout *= 2
        finally:
            _reserve.spend(thread_time() - start)
        _warn_once(
            self._label,
            "takes too long for some names, which count as not matching. Simplify it: "
            "nested repetitions such as (a+)+ are the usual cause",
        )
        return False


@lru_cache(maxsize=1000)
def _warn_once(pattern: str, problem: str) -> None:
    logger.warning("the regular expression %r %s", pattern, problem)
