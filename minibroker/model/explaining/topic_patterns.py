"""Explains how a routing key matches a topic pattern, or where it differs.

Source: AMQP 0-9-1 section 3.1.3.3; semantics.md 48.
"""

from __future__ import annotations

from ..exchanges.topic import split_key
from .hints import difference_hint

Wildcards = list[tuple[str, list[str]]]
"""Each `*` and `#` of a pattern, in order, with the words that it matched."""


def match_wildcards(pattern: str, key: str) -> Wildcards | None:
    """Return the words that each wildcard of a pattern matches, or None if the key does not match.

    A `#` matches as few words as possible. O(pattern words x key words).
    """
    pattern_words, words = split_key(pattern), split_key(key)
    ends = _match_table(pattern_words, words)
    if not ends[0][0]:
        return None
    found: Wildcards = []
    at = 0
    for number, word in enumerate(pattern_words, 1):
        end = at + 1
        if word == "#":
            end = next(end for end in range(at, len(words) + 1) if ends[number][end])
        if word in {"*", "#"}:
            found.append((word, words[at:end]))
        at = end
    return found


def describe_wildcards(found: Wildcards) -> str:
    """Describe wildcard matches, as in "'*' matches 'a', '#' matches nothing"."""
    return ", ".join(
        f"{word!r} matches {'.'.join(words)!r}" if words else f"{word!r} matches nothing"
        for word, words in found
    )


def describe_mismatch(pattern: str, key: str) -> str:
    """Describe where a non-matching key differs from the pattern: "word 2 'x' is not 'y'"."""
    pattern_words, words = split_key(pattern), split_key(key)
    first = pattern_words.index("#") if "#" in pattern_words else len(pattern_words)
    before = pattern_words[:first]
    for number, (word, pattern_word) in enumerate(zip(words, before, strict=False), 1):
        if pattern_word not in {"*", word}:
            return (
                f"word {number} {word!r} is not "
                f"{pattern_word!r}{difference_hint(word, pattern_word)}"
            )
    min_words = len(pattern_words) - pattern_words.count("#")
    if "#" not in pattern_words:
        return f"it has {_word_count(len(words))}, but the pattern has {min_words}"
    if len(words) < min_words:
        return f"it has {_word_count(len(words))}, but the pattern needs at least {min_words}"
    last = len(pattern_words) - pattern_words[::-1].index("#")
    after = pattern_words[last:]
    for back, pattern_word in enumerate(reversed(after)):
        word = words[-1 - back]
        if pattern_word not in {"*", word}:
            where = f"word {len(words) - back}" if back else "the last word"
            return f"{where} {word!r} is not {pattern_word!r}{difference_hint(word, pattern_word)}"
    inner = ".".join(pattern_words[first:last])
    between = ".".join(words[first : len(words) - len(after)])
    return f"{inner!r} does not match {between!r}"


def _word_count(words: int) -> str:
    return f"{words or 'no'} {'word' if words == 1 else 'words'}"


def _match_table(pattern_words: list[str], words: list[str]) -> list[list[bool]]:
    """Return a table whose cell [n][m] is whether the pattern from word n matches the
    key from m.
    """
    table = [[False] * (len(words) + 1) for _ in range(len(pattern_words) + 1)]
    table[-1][-1] = True
    for row in reversed(range(len(pattern_words))):
        pattern_word, here, below = pattern_words[row], table[row], table[row + 1]
        for at in reversed(range(len(words) + 1)):
            left = at < len(words)
            if pattern_word == "#":
                here[at] = below[at] or (left and here[at + 1])
            else:
                here[at] = left and pattern_word in {"*", words[at]} and below[at + 1]
    return table
