"""Splits a shell script into words, and determines the program that receives each word.

This is not a parser: it follows quotes, substitutions, redirections and here-documents, and accepts
any text.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

COMMENT = "#"
"""The program of a comment."""
MAX_NESTING = 32
_BLANK = re.compile(r"(?:[ \t\r]|\\\n)++")
_COMMENT = re.compile(r"#.*")
_REDIRECTION = re.compile(r"[0-9]?(<<<|<<-?|[<>]++[&|]?)")
_UNQUOTED = re.compile(r"""(?:[^\s;&|()<>`"'\\$]++|\\.?|'[^']*+'?|\$(?!\())*+""", re.DOTALL)
_QUOTED = re.compile(r"""(?:[^`"\\$]++|\\.?|\$(?!\())*+""", re.DOTALL)
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)\+?=")
_BEFORE_PROGRAM = re.compile(
    r"[!{]|if|then|elif|else|while|until|do|time|exec|command|nohup|env|timeout|[0-9]+[smh]?"
)
_DECLARATIONS = {"", "export", "local", "readonly", "declare"}


@dataclass(slots=True)
class Word:
    """A word of a script, a comment, or the body of a here-document."""

    start: int
    end: int
    text: str
    is_redirection: bool = False
    program: str = ""
    """The program of the word's command, without quotes. Empty if the command only assigns."""
    arguments_before: int | None = None
    """The number of earlier arguments that are no options, or `None` if the word is no argument."""
    variable: str | None = None
    """The variable that the word assigns."""


def split_script(text: str) -> list[Word]:
    """Return the words in the order of their start. Substitutions have nested words."""
    scanner = _Scanner(text)
    scanner.scan(0, "", 0)
    return sorted(scanner.words, key=lambda word: word.start)


class _Scanner:
    def __init__(self, text: str) -> None:
        self._text = text
        self._delimiters: list[str] = []
        self.words: list[Word] = []

    def scan(self, position: int, closer: str, nesting: int) -> int:
        """Read commands up to a closing character, and return the position after it."""
        text, operator, depth = self._text, "", 0
        command: list[Word] = []
        while position < len(text) and (text[position] != closer or depth > 0):
            if found := _BLANK.match(text, position):
                position = found.end()
            elif found := _COMMENT.match(text, position):
                self.words.append(Word(position, found.end(), "", program=COMMENT))
                position = found.end()
            elif found := _REDIRECTION.match(text, position):
                operator, position = found[1], found.end()
            elif (end := self._word_end(position, closer, nesting)) > position:
                command.append(Word(position, end, text[position:end], bool(operator)))
                if operator in {"<<", "<<-"}:
                    self._delimiters.append(_unquoted(text[position:end]))
                operator, position = "", end
            else:
                self._finish(command)
                command, operator = [], ""
                depth = max(depth + {"(": 1, ")": -1}.get(text[position], 0), 0)
                position = self._after_separator(position)
        self._finish(command)
        return position + 1

    def _word_end(self, position: int, closer: str, nesting: int) -> int:
        text, is_quoted = self._text, False
        while found := (_QUOTED if is_quoted else _UNQUOTED).match(text, position):
            position = found.end()
            opener = text[position : position + 1]
            if opener == '"':
                is_quoted, position = not is_quoted, position + 1
            elif opener not in {"$", "`"} or opener == closer or nesting == MAX_NESTING:
                break
            else:
                position += 2 if opener == "$" else 1
                position = self.scan(position, ")" if opener == "$" else "`", nesting + 1)
        return min(position, len(text))

    def _after_separator(self, position: int) -> int:
        text, start = self._text, position + 1
        while text[position] == "\n" and self._delimiters:
            delimiter = re.escape(self._delimiters.pop(0))
            found = re.compile(rf"^\t*{delimiter}$", re.MULTILINE).search(text, start)
            end = found.end() if found else start  # `$((1 << 2))` has no body
            self.words.append(Word(start, end, text[start:end], is_redirection=True))
            start = end
        return start

    def _finish(self, command: list[Word]) -> None:
        program, count = "", 0
        for word in command:
            if word.is_redirection:
                continue
            if program in _DECLARATIONS and (found := _ASSIGNMENT.match(word.text)):
                word.variable = found[1]
            elif program:
                word.arguments_before = count
                count += not word.text.startswith("-")
            elif not _BEFORE_PROGRAM.fullmatch(word.text):
                program = _unquoted(word.text)
        for word in command:
            word.program = program
        self.words += command


def _unquoted(text: str) -> str:
    return re.sub(r"""["'\\]""", "", text)
