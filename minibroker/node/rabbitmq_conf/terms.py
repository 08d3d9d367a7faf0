"""The syntax of Erlang terms, as in `advanced.config`: lists, tuples, maps, strings and numbers.

Source: Erlang reference manual, "Data Types".
"""

from __future__ import annotations

import re
from collections.abc import Callable

type Term = str | list[Term] | tuple[Term, ...]
"""An atom, a string, a binary or a number is its text. A map is a list of pairs."""

MAX_DEPTH = 32
"""Maximum number of lists, tuples and maps that contain each other. The parser is recursive."""
_TOKEN = re.compile(
    r"""(?:\s++|%[^\n]*+)*+
    (?: (?P<string>"(?:[^"\\]++|\\.)*+") | (?P<atom>'(?:[^'\\]++|\\.)*+')
    | (?P<based>[0-9]{1,2}\#[0-9a-zA-Z]{1,64})
    | (?P<number>[+-]?[0-9][0-9_]*+(?:\.[0-9]++(?:[eE][+-]?[0-9]++)?)?)
    | (?P<word>fun\s++[\w@]++:[\w@]++/[0-9]++ | [a-z][\w@]*+)
    | (?P<mark><<|>>|\#\{|=>|/utf8|.|\Z) )""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(
    r"\\(?:([0-7]{1,3})|x([0-9a-fA-F]{2})|x\{([0-9a-fA-F]{1,5})\}|\^(.)|(.))", re.DOTALL
)
_ESCAPED = dict(zip("bdefnrstv", "\b\x7f\x1b\f\n\r \t\v", strict=True))


def parse_term(text: str) -> Term:
    """Parse one term without a final period. Raises `ValueError`, which quotes no input."""
    parser = _Parser(text, is_file=False)
    term = parser.term(0)
    parser.expect("", "the end of the value")
    return term


def parse_file(text: str) -> Term:
    """Parse one term and its final period. A file without a term is an empty list.

    Raises:
        ValueError: The syntax is invalid. The message has the line, but quotes no input.
    """
    parser = _Parser(text, is_file=True)
    if parser.accept(""):
        return []
    term = parser.term(0)
    parser.expect(".", "a period after the list")
    parser.expect("", "the end of the file")
    return term


class _Parser:
    """A recursive-descent parser that reads one token ahead."""

    def __init__(self, text: str, *, is_file: bool) -> None:
        self._text = text
        self._is_file = is_file
        self._kind, self._token, self._end = "mark", "", 0
        self._advance()

    def _advance(self) -> str:
        """Read the next token, and return the previous one."""
        previous, match = self._token, _TOKEN.match(self._text, self._end)
        assert match is not None  # any character is at least a mark
        self._kind = match.lastgroup or "mark"
        self._token, self._end = match[self._kind], match.end()
        return previous

    def _error(self, text: str) -> ValueError:
        line = self._text.count("\n", 0, self._end - len(self._token)) + 1
        return ValueError(f"line {line}: {text}" if self._is_file else text)

    def accept(self, mark: str) -> bool:
        found = self._token == mark
        if found:
            self._advance()
        return found

    def expect(self, mark: str, description: str) -> None:
        if not self.accept(mark):
            raise self._error(f"expected {description}")

    def term(self, depth: int) -> Term:
        if self._kind != "mark":
            return self._scalar()
        if depth == MAX_DEPTH:
            raise self._error(f"the terms are nested more than {MAX_DEPTH} deep")
        if self.accept("["):
            return self._items("]", self.term, depth)
        if self.accept("{"):
            return tuple(self._items("}", self.term, depth))
        if self.accept("#{"):
            return self._items("}", self._pair, depth)
        self.expect("<<", "an Erlang term, such as a list, a string or a number")
        return "".join(map(str, self._items(">>", self._segment, depth)))

    def _items(self, closing: str, item: Callable[[int], Term], depth: int) -> list[Term]:
        items: list[Term] = []
        while not self.accept(closing):
            if items:
                self.expect(",", f"a comma or {closing}")
            items.append(item(depth + 1))
        return items

    def _pair(self, depth: int) -> Term:
        key = self.term(depth)
        self.expect("=>", "=>")
        return key, self.term(depth)

    def _segment(self, _: int) -> str:
        if self._kind == "string":
            text = self._scalar()
        elif self._kind == "number" and self._token.isdecimal() and len(self._token) <= 3:
            text = chr(int(self._advance()))
        else:
            raise self._error("expected a string or a byte between << and >>")
        self.accept("/utf8")
        return text

    def _scalar(self) -> str:
        if self._kind == "string":
            parts = []
            while self._kind == "string":  # adjacent strings are concatenated
                parts.append(_unquote(self._advance()))
            return "".join(parts)
        if self._kind == "atom":
            return _unquote(self._advance())
        if self._kind == "number":
            return self._advance().replace("_", "").removeprefix("+")
        if self._kind == "based":
            base, _, digits = self._token.partition("#")
            try:
                self._token = str(int(digits, int(base)))
            except ValueError:
                raise self._error("invalid number") from None
        return self._advance()


def _unquote(token: str) -> str:
    return _ESCAPE.sub(_unescape, token[1:-1])


def _unescape(match: re.Match[str]) -> str:
    octal, byte, code, control, other = match.groups()
    if octal:
        return chr(int(octal, 8))
    if byte or code:
        return chr(int(byte or code, 16))
    return chr(ord(control) % 32) if control else _ESCAPED.get(other, other)
