r"""Translates a user's regular expression to the syntax of the `regex` package (version 1).

The input is PCRE syntax, which RabbitMQ uses, or the syntax of Python's `re`. Every construct is
rewritten and every literal is escaped, so the engine's own extensions, such as fuzzy matching and
set operators, cannot change a meaning. The translation also computes the size of the compiled
pattern, because the engine unrolls repetitions: `(a{1000}){1000}` would allocate 270 MB.

Where `re` and PCRE accept the same text with different meanings (`\Z`, `\v`, `{,n}`, non-ASCII
characters), the meaning is that of `re`, because stored permissions must not become wider. POSIX
classes are the exception: `re` reads `[[:digit:]]` as a set of letters followed by `]`.

Source: the `pcrepattern` manual page of PCRE 8.45, and the documentation of `re`.
"""

from __future__ import annotations

import re
import unicodedata
from dataclasses import dataclass
from string import punctuation

MAX_DEPTH = 50
"""Maximum nesting of groups. The engine's parser is recursive."""
MAX_REPEAT = 2**32 - 2
GROUP_SIZE = 16
"""The size of a group without its content. Compilation is quadratic in the number of groups."""
SET_SIZE = 4
"""The size of a character set without its members."""

_POSIX_CLASSES = {
    "alnum": "0-9A-Za-z", "alpha": "A-Za-z", "ascii": r"\x00-\x7f", "blank": r" \t",
    "cntrl": r"\x00-\x1f\x7f", "digit": "0-9", "graph": "!-~", "lower": "a-z", "print": " -~",
    "punct": r"!-/:-@\[-`{-~", "space": r" \t-\r", "upper": "A-Z", "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}  # fmt: skip
_CLASSES = {
    "d": r"\d", "s": r"\s\x1c-\x1f", "w": r"\p{L}\p{N}_", "h": r"\t\p{Zs}",
    "v": r"\n-\r\x85\u2028\u2029",
}  # fmt: skip
_ASCII_CLASSES = _CLASSES | {"d": "0-9", "s": r" \t-\r", "w": "0-9A-Za-z_"}
_CONTROLS = dict(zip("abefnrtv", "\a\b\x1b\f\n\r\t\v", strict=True))
_OUTSIDE_SETS = {
    "A": r"\A", "G": r"\A", "Z": r"\Z", "z": r"\Z", "K": "(?:)", "X": r"\X",
    "R": r"(?>\r\n|[\n-\r\x85\u2028\u2029])",
}  # fmt: skip

_QUANTIFIER = re.compile(r"([*+?]|\{(?!\})([0-9]*+)(?:,([0-9]*+))?\})[?+]?")
_QUOTED = re.compile(r"\\Q(.*?)(?:\\E|\Z)|\\E", re.DOTALL)
_COMMENT = re.compile(r"\(\?#(?:[^\\)]|\\.)*+\)|\(\?#[^)]*+\)", re.DOTALL)
_SPACE_OR_COMMENT = re.compile(r"[ \t-\r]+|#[^\n]*")
_FLAGS = re.compile(r"\(\?([aimsux]*+)(?:-([imsx]++))?([:)])")
_NAMED_GROUP = re.compile(r"\(\?(?:P?<(\w++)>|'(\w++)')")
_OTHER_GROUP = re.compile(r"\(\?(?:<?[=!]|[>|]|\(\w++\)|(?=\(\?<?[=!]))|\((?![?*])")
_NAMED_REFERENCE = re.compile(
    r"\(\?P=(\w++)\)|\\k(?:<(\w++)>|'(\w++)'|\{(\w++)\})|\\g(?:([0-9]++)|\{(\w++)\})"
)
_NUMBERED_REFERENCE = re.compile(r"\\(?![0-7]{3})([1-9][0-9]?)")
_NOT_NEWLINE = re.compile(r"\\N(?!\{[A-Za-z])")
_OUTSIDE_SETS_ESCAPE = re.compile(rf"\\([{''.join(_OUTSIDE_SETS)}])")
_CLASS = re.compile(r"\\([dhswDHSVW])")
_PROPERTY = re.compile(r"\\[pP](?:[A-Z]|\{\^?[A-Za-z_&]{1,40}\})")
_POSIX_CLASS = re.compile(r"\[:(\^?)([a-z]++):\]")
_CHARACTER = re.compile(
    r"""\\(?:
    x\{(?P<hex>[0-9A-Fa-f]{1,8})\}
    |(?P<prefixed>x[0-9A-Fa-f]{1,2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8})
    |(?P<octal>[0-7]{1,3})
    |N\{(?P<name>[^}]{1,100})\}
    |c(?P<control>[ -~])
    |(?P<letter>[abefnrtv])
    |(?P<escaped>[^0-9A-Za-z])
    )|(?P<plain>[^\\])""",
    re.VERBOSE,
)


@dataclass(slots=True)
class _Group:
    """An open group, or the whole pattern."""

    flags: set[str]
    size: int = 0
    last: int = 0
    """The size of the last item, or 0 if there is no item that a quantifier could repeat."""


def translate(pattern: str, max_size: int) -> str:
    """Return a pattern in the engine's syntax.

    The size of a pattern is about its length with all required repetitions written out.

    Raises:
        ValueError: The pattern is invalid, is larger than `max_size`, or uses unsupported syntax.
    """
    return _Translator(pattern, max_size).translate()


class _Translator:
    def __init__(self, pattern: str, max_size: int) -> None:
        self._pattern = pattern
        self._max_size = max_size
        self._at = 0
        self._groups = [_Group(set())]
        self._size = 0
        self._output = ["(?-f)"]  # Without full case folding, "ß" does not match "ss".

    def translate(self) -> str:
        self._grow(len(self._pattern))
        while self._at < len(self._pattern):
            if not self._skip_comment():
                self._element()
        if len(self._groups) > 1:
            raise self._error("missing )")
        return "".join(self._output)

    def _error(self, reason: str) -> ValueError:
        return ValueError(f"{reason} at position {self._at}")

    def _unsupported(self) -> ValueError:
        return self._error(f"unsupported syntax {self._pattern[self._at : self._at + 4]!r}")

    def _take(self, token: re.Pattern[str]) -> re.Match[str] | None:
        found = token.match(self._pattern, self._at)
        if found is not None:
            self._at = found.end()
        return found

    def _take_text(self, *choices: str) -> str:
        """Consume and return one of some texts of equal length, or return ""."""
        found = self._pattern[self._at : self._at + len(choices[0])]
        if found not in choices:
            return ""
        self._at += len(found)
        return found

    def _grow(self, size: int) -> None:
        self._size += size
        if self._size > self._max_size:
            raise ValueError(
                f"it is too large: the limit is about {self._max_size // 2:,} characters, "
                "with repetitions such as {100} written out"
            )

    def _item(self, text: str, size: int = 1) -> None:
        self._output.append(text)
        self._groups[-1].size += size
        self._groups[-1].last = size
        self._grow(size)

    def _skip_comment(self) -> bool:
        is_verbose = "x" in self._groups[-1].flags
        return bool(self._take(_COMMENT) or (is_verbose and self._take(_SPACE_OR_COMMENT)))

    def _element(self) -> None:
        if found := self._take(_QUANTIFIER):
            self._repeat(found)
        elif found := self._take(_QUOTED):
            for character in found[1] or "":
                self._item(_literal(character))
        elif found := self._take(_NAMED_REFERENCE) or self._take(_NUMBERED_REFERENCE):
            self._item(rf"\g<{found[found.lastindex or 0]}>")
        elif self._pattern[self._at] == "(":
            self._open_group()
        elif self._take_text(")"):
            self._close_group()
        elif self._take_text("|"):
            self._item("|")
            self._groups[-1].last = 0
        elif self._take_text("["):
            self._set()
        else:
            self._atom()

    def _atom(self) -> None:
        if sign := self._take_text(".", "^", "$"):
            self._item(sign)
        elif members := self._class():
            self._item(f"[{members}]", SET_SIZE + len(members) // 2)
        elif self._take(_NOT_NEWLINE):
            self._item("(?-s:.)", SET_SIZE)
        elif boundary := self._take_text(r"\b", r"\B"):
            word = f"[{self._classes()['w']}]"
            after_word, elsewhere = "!=" if boundary == r"\b" else "=!"
            text = f"(?:(?<={word})(?{after_word}{word})|(?<!{word})(?{elsewhere}{word}))"
            self._item(text, 4 * GROUP_SIZE)
        elif escape := self._take(_OUTSIDE_SETS_ESCAPE):
            self._item(_OUTSIDE_SETS[escape[1]], GROUP_SIZE)
        else:
            self._item(_literal(self._character()))

    def _repeat(self, quantifier: re.Match[str]) -> None:
        group, counts = self._groups[-1], quantifier.group(2, 3)
        if not group.last:
            raise self._error("nothing to repeat")
        if any(count and (len(count) > 10 or int(count) > MAX_REPEAT) for count in counts):
            raise self._error("repetition count is too large")
        # The engine compiles one copy for each required repetition, and one for the optional ones.
        added = group.last * (1 if quantifier[1] == "+" else int(counts[0] or 0))
        self._item(quantifier[0], added + 1)
        group.last = 0

    def _open_group(self) -> None:
        flags = set(self._groups[-1].flags)
        if found := self._take(_FLAGS):
            added, removed = found[1], found[2] or ""
            flags = (flags | set(added)) - set(removed) - ({"a"} if "u" in added else set())
            on, off = ("".join(sorted(set(each) & set("ims"))) for each in (added, removed))
            setting = f"{on}-{off}" if off else on
            if found[3] == ")":
                self._set_flags(flags, setting)
                return
            text = f"(?{setting}:"
        elif found := self._take(_NAMED_GROUP):
            text = f"(?P<{found[1] or found[2]}>"
        elif found := self._take(_OTHER_GROUP):
            text = found[0]
        else:
            raise self._unsupported()
        if len(self._groups) > MAX_DEPTH:
            raise self._error(f"more than {MAX_DEPTH} nested groups")
        self._groups.append(_Group(flags))
        self._item(text, GROUP_SIZE)
        self._groups[-1].last = 0

    def _set_flags(self, flags: set[str], setting: str) -> None:
        """Change the flags for the rest of the current group."""
        if "a" in flags and not self._groups[0].size and len(self._groups) == 1:
            setting = f"a{setting}"  # The engine limits case folding only for a whole pattern.
        self._output.append(f"(?{setting})" if setting else "")
        self._groups[-1].flags = flags
        self._groups[-1].last = 0

    def _close_group(self) -> None:
        if len(self._groups) == 1:
            raise self._error("unbalanced )")
        size = self._groups.pop().size
        self._size -= size  # `_item` counts it again.
        self._item(")", size)

    def _set(self) -> None:
        negation = self._take_text("^")
        members: list[str] = []
        while not (members and self._take_text("]")):
            if self._at == len(self._pattern):
                raise self._error("missing ]")
            if found := self._take(_QUOTED):
                members += map(_literal, found[1] or "")
            else:
                members.append(self._posix_class() or self._class() or self._range())
        if negation and len(members) == 1:
            members *= 2  # Before November 2026, the engine merged `[^a]|[^b]` into `[^ab]`.
        text = "".join(members)
        self._item(f"[{negation}{text}]", SET_SIZE + len(text) // 2)

    def _range(self) -> str:
        first, dash = self._character(), self._at
        if not self._take_text("-") or self._at == len(self._pattern):
            return _literal(first)
        if self._take_text("]") or self._posix_class() or self._class():
            self._at = dash  # It is a literal.
            return _literal(first)
        last = self._character()
        if last < first:
            raise self._error("invalid character range")
        return f"{_literal(first)}-{_literal(last)}"

    def _classes(self) -> dict[str, str]:
        return _ASCII_CLASSES if "a" in self._groups[-1].flags else _CLASSES

    def _class(self) -> str:
        r"""Consume a class such as `\d` and return it as members of a set, or return ""."""
        if found := self._take(_CLASS):
            members = self._classes()[found[1].lower()]
            return members if found[1].islower() else f"[^{members}]"
        found = self._take(_PROPERTY)
        return found[0].replace("L&", "LC") if found else ""

    def _posix_class(self) -> str:
        found = self._take(_POSIX_CLASS)
        if found is None:
            return ""
        if found[2] not in _POSIX_CLASSES:
            raise self._error(f"unknown POSIX class {found[2]!r:.20}")
        return f"[{found[1]}{_POSIX_CLASSES[found[2]]}]"

    def _character(self) -> str:
        found = self._take(_CHARACTER)
        if found is None:
            raise self._unsupported()
        try:
            return _decode(found.lastgroup or "", found[found.lastgroup or 0])
        except KeyError, OverflowError, TypeError, ValueError:
            raise self._error(f"unknown character {found[0]!r}") from None


def _decode(kind: str, text: str) -> str:
    match kind:
        case "hex" | "prefixed":
            return chr(int(text.lstrip("xuU"), 16))
        case "octal":
            return chr(int(text, 8))
        case "name":
            return chr(ord(unicodedata.lookup(text)))  # `ord` rejects a named sequence.
        case "control":
            return chr(ord(text.upper()) ^ 0x40)
        case "letter":
            return _CONTROLS[text]
        case _:
            return text


def _literal(character: str) -> str:
    return f"\\{character}" if character in punctuation else character
