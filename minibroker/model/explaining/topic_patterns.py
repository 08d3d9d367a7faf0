"""Explains how a routing key matches a topic pattern, or where it differs.

Source: AMQP 0-9-1 section 3.1.3.3; semantics.md 48.
"""

from __future__ import annotations

from ..exchanges.topic import words_of
from .hints import only_in

Wildcards = list[tuple[str, list[str]]]
"""Each `*` and `#` of a pattern, in order, with the words that it matched."""


def wildcards(pattern: str, key: str) -> Wildcards | None:
    """Return the words that each wildcard of a pattern matches, or None if the key does not match.

    A `#` matches as few words as possible. O(pattern words x key words).
    """
    wanted, words = words_of(pattern), words_of(key)
    ends = _table(wanted, words)
    if not ends[0][0]:
        return None
    found: Wildcards = []
    at = 0
    for number, word in enumerate(wanted, 1):
        end = at + 1
        if word == "#":
            end = next(end for end in range(at, len(words) + 1) if ends[number][end])
        if word in {"*", "#"}:
            found.append((word, words[at:end]))
        at = end
    return found


def wildcards_text(found: Wildcards) -> str:
    """Describe wildcard matches, as in "'*' matches 'a', '#' matches nothing"."""
    return ", ".join(
        f"{word!r} matches {'.'.join(words)!r}" if words else f"{word!r} matches nothing"
        for word, words in found
    )


def mismatch(pattern: str, key: str) -> str:
    """Describe where a non-matching key differs from the pattern: "word 2 'x' is not 'y'"."""
    wanted, words = words_of(pattern), words_of(key)
    first = wanted.index("#") if "#" in wanted else len(wanted)
    before = wanted[:first]
    for number, (word, want) in enumerate(zip(words, before, strict=False), 1):
        if want not in {"*", word}:
            return f"word {number} {word!r} is not {want!r}{only_in(word, want)}"
    least = len(wanted) - wanted.count("#")
    if "#" not in wanted:
        return f"it has {_count(len(words))}, but the pattern has {least}"
    if len(words) < least:
        return f"it has {_count(len(words))}, but the pattern needs at least {least}"
    last = len(wanted) - wanted[::-1].index("#")
    after = wanted[last:]
    for back, want in enumerate(reversed(after)):
        word = words[-1 - back]
        if want not in {"*", word}:
            where = f"word {len(words) - back}" if back else "the last word"
            return f"{where} {word!r} is not {want!r}{only_in(word, want)}"
    inner = ".".join(wanted[first:last])
    between = ".".join(words[first : len(words) - len(after)])
    return f"{inner!r} does not match {between!r}"


def _count(words: int) -> str:
    return f"{words or 'no'} {'word' if words == 1 else 'words'}"


def _table(wanted: list[str], words: list[str]) -> list[list[bool]]:
    """Return a table whose cell [n][m] is whether the pattern from word n matches the
    key from m.
    """
    table = [[False] * (len(words) + 1) for _ in range(len(wanted) + 1)]
    table[-1][-1] = True
    for row in reversed(range(len(wanted))):
        want, here, below = wanted[row], table[row], table[row + 1]
        for at in reversed(range(len(words) + 1)):
            left = at < len(words)
            if want == "#":
                here[at] = below[at] or (left and here[at + 1])
            else:
                here[at] = left and want in {"*", words[at]} and below[at + 1]
    return table
