"""The syntax of a message search: words, "phrases", -exclusions and fragments of JSON."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from .message_content import unescaped

_STRING = r'"((?:[^"\\]|\\.?)*+)(?:"|\Z)'  # the user may not have typed the closing quote yet
_PHRASE = re.compile(_STRING, re.DOTALL)
_WORD = re.compile(rf"(?:-?[\[{{]*+{_STRING}(?:{_STRING}|\S)*+)|\S+", re.DOTALL)
_NUMBER = r"-?\d[\d.eE+-]*+"
_JSON = re.compile(rf"(?:{_STRING}|{_NUMBER}|true|false|null|[\[\]{{}}:,\s])++", re.DOTALL)
_NEVER_ESCAPED = re.compile(r"[\w .,:;@#$%*?!()\[\]{}|~^-]*", re.ASCII)
"""Matches a text that UTF-8 and all usual JSON encoders write as it is."""


@dataclass(slots=True)
class Term:
    """A text that a message must contain, or must not contain."""

    spellings: tuple[str, ...]
    """Case-folded alternatives, any of which is a match."""
    is_excluded: bool = False
    is_json: bool = False
    """Whether white space is ignored. The spellings then contain none."""


class Terms:
    """Terms that must all hold."""

    def __init__(self, terms: Sequence[Term]) -> None:
        self._terms = terms
        self.has_json = any(term.is_json for term in terms)
        self.is_plain = all(_NEVER_ESCAPED.fullmatch(it) for term in terms for it in term.spellings)
        """Whether every term is ASCII, and certain to appear literally in a UTF-8 or JSON body."""
        words = [it.spellings[0] for it in terms if not (it.is_excluded or it.is_json)]
        self.keyword = max(words, key=len, default="").encode() if self.is_plain else b""
        """A plain text that every match contains, if there is one."""

    @classmethod
    def literal(cls, text: str) -> Terms:
        """Return the terms for one text in which no character is special."""
        return cls([Term((text.casefold(),))])

    @classmethod
    def parse(cls, query: str) -> Terms:
        """Return the terms of a query. Every text is a valid query."""
        words = _split(query)
        terms = []
        for before, word in zip(["", *words], words, strict=False):
            # A pasted line of a JSON array can be a negative number.
            is_item = len(words) == 1 or word.endswith(",") or before.endswith(",")
            is_number = is_item and re.fullmatch(f"{_NUMBER},?", word)
            is_excluded = word.startswith("-") and not is_number
            terms.append(_term(word[1:] if is_excluded else word, is_excluded))
        return cls([term for term in terms if all(term.spellings)])

    def hold_for(self, texts: Iterable[str]) -> bool:
        """Return whether the texts together contain every required term and no excluded one."""
        pending = self._terms
        for text in self._folded(texts):
            compact = "".join(text.split()) if self.has_json else ""
            missing = []
            for term in pending:
                if not any(map((compact if term.is_json else text).__contains__, term.spellings)):
                    missing.append(term)
                elif term.is_excluded:
                    return False
            if not missing:
                return True
            pending = missing
        return all(term.is_excluded for term in pending)

    def _folded(self, texts: Iterable[str]) -> Iterator[str]:
        for text in texts:
            if self.is_plain and not text.isascii():  # `casefold` would be slow
                yield text.encode(errors="replace").lower().decode("latin-1")
            else:
                yield text.casefold()
            if not self.is_plain and "\\" in text:
                yield _without_escapes(text).casefold()


def _split(query: str) -> list[str]:
    """Split a query at white space, except inside a phrase, or a JSON member, array or object."""
    words: list[str] = []
    depth, expects_value = 0, False
    for match in _WORD.finditer(query):
        word = match[0]
        if (expects_value or depth > 0) and _JSON.fullmatch(word):
            words[-1] += word
        else:
            words.append(word)
            depth = 0
        syntax = _PHRASE.sub('"', word) if _JSON.fullmatch(word.removeprefix("-")) else ""
        depth += sum(map(syntax.count, "[{")) - sum(map(syntax.count, "]}"))
        expects_value = syntax.endswith('":')
    return words


def _term(text: str, is_excluded: bool) -> Term:
    if phrase := _PHRASE.fullmatch(text):
        text = phrase[1]
    spellings = {text.casefold(), _without_escapes(text).casefold()}
    if phrase or not _JSON.fullmatch(text) or not re.search(r'["\[\]{}]|,\Z', text):
        return Term(tuple(spellings), is_excluded)
    if text.endswith(","):  # in another message, the same value may be the last one
        spellings = {each[:-1] + end for each in spellings for end in ",]}"}
    return Term(tuple("".join(each.split()) for each in spellings), is_excluded, is_json=True)


def _without_escapes(text: str) -> str:
    return unescaped(text).replace('\\"', '"').replace("\\/", "/").replace("\\\\", "\\")
