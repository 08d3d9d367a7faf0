"""Replaces a container's paths and addresses in a script, for programs that cannot resolve them.

The stand-in tools resolve their own arguments, and undo a replacement that reaches a name or a
password through a variable: see `container_view`. A replaced address cannot be undone, so it is
replaced only where the text is an address by its syntax, and another program may receive it.
"""

from __future__ import annotations

import os
import re
import shlex
from bisect import bisect_right
from collections.abc import Callable, Collection, Mapping
from functools import cached_property
from pathlib import Path, PurePosixPath

from ...node.container_view import ContainerView
from ...node.option_error import OptionError
from ...server.protocols import PROTOCOLS
from ..rabbitmq_tools.launchers import TOOLS
from .shell_words import COMMENT, Word, split_script

SECRETS = "/run/secrets"
_PROGRAM_FOLDERS = r"/(?:usr|usr/local|(?:opt|opt/bitnami|usr/lib)/rabbitmq)/s?bin/"
_PATH_START, _PATH_END = r"""(?<![\w./~})])(?<![\w})]["'])""", r"(?![\w.-])"
_BEFORE_NAME = re.compile(
    r"""(?: (?: vhost | virtual_?host | default_(?:pass|user) ) [ ]* (?: = | :- ) [ ]*
          | --(?: vhost | password | user(?:name)? ) [ =]
          | "(?: name | vhost | user(?:name)? | password )\\?" [ ]* : [ ]*
        ) \\? ["']? \Z | ://[^\s/@]*:\Z""",
    re.VERBOSE | re.IGNORECASE,
)
_BEFORE_HOST = r"""
    (?P<scheme>\b\w+)://(?:[^\s/@]*+@)*+ | /dev/tcp/
    | (?: (?i:(?<!v)(?<!virtual_)host(?:name)?)(?:=|:-) | --host(?:name)?[ ] | [ ]-H[ ]
        | nc[ ]-\w+[ ] ) ["']?"""
_PORT_SETTING = r"""(?i:(?:\b|_)port)(?:=|:-)["']?|--port[ ]"""
_DEFAULT_PORTS = {
    scheme: port
    for each in PROTOCOLS
    if not each.is_http
    for scheme, port in ((each.name, each.port), (f"{each.name}s", each.tls_port))
}
_WITHOUT_EFFECT = {"", "echo", "printf", "[", "[[", "test", "local", "readonly", "declare"}
"""The commands that pass an address to no other program."""
_CONTEXT = 100
"""The number of characters before a path that are searched for the name of a setting."""


class Relocation:
    """Replaces text for one container, and reports each distinct replacement.

    Args:
        view: The container.
        programs: The local file for each program that has a stand-in or a wrapper, by name.
        report: Receives the description of a replacement.
    """

    def __init__(
        self, view: ContainerView, programs: Mapping[str, Path], report: Callable[[str], None]
    ) -> None:
        self._view, self._programs, self._report = view, programs, report
        self._reported: set[str] = set()
        paths = "|".join(map(re.escape, sorted(view.paths, key=len)))
        # A script may build a copied file's path from its directory. A bare name may be a vhost.
        for folder in sorted({it for path in view.paths for it in PurePosixPath(path).parents}):
            is_standard = str(folder).startswith(("/opt", "/bitnami")) and len(folder.parts) < 3
            if str(folder) == SECRETS or not (is_standard or os.path.lexists(folder)):
                paths += "|{0}(?=/)|(?<=cd ){0}".format(re.escape(str(folder)))
        names = "|".join(map(re.escape, programs))
        program = rf"{_PROGRAM_FOLDERS}(?P<program>{names})"
        self._path = re.compile(rf"{_PATH_START}(?:{program}|{paths}){_PATH_END}")

    def paths_in(self, text: str) -> list[str]:
        """Return the container paths in a text, each up to its first special character."""
        rest = re.compile(r"[\w./@+-]*")
        found = (rest.match(text, each.start()) for each in self._path.finditer(text))
        return [each[0] for each in found if each]

    def has_address(self, text: str) -> bool:
        """Return whether a text has one of the broker's host names in an address or a node name."""
        names = "|".join(map(re.escape, self._view.host_names)) or "(?!)"
        return bool(re.search(rf"(?:{_BEFORE_HOST}|@)(?i:{names})(?![\w.@-])", text, re.VERBOSE))

    def apply(self, text: str, is_shell: bool = True) -> str:
        """Return a script or a variable's assignment for this machine. Raises `OptionError`."""
        if self._view.host_names:
            text = self._with_local_addresses(_Script(text, is_shell, self._receiver))
        script = _Script(text, is_shell, self._receiver)
        return self._path.sub(lambda match: self._local_path(match, script), text)

    def _receiver(self, program: str) -> str | None:
        """Return the name of the stand-in or wrapper that a program's path leads to."""
        found = self._path.fullmatch(program)
        name = found["program"] if found and program not in self._view.paths else program
        return name if name in {*TOOLS, "curl", "wget", "nc"} and name in self._programs else None

    def _local_path(self, match: re.Match[str], script: _Script) -> str:
        start, root = match.start(), self._view.root
        is_name = _BEFORE_NAME.search(script.text, max(start - _CONTEXT, 0), start)
        if is_name or not script.may_be_file(start):
            return match[0]
        if shlex.quote(root) != root:
            raise OptionError(f"a shell would split {root}; set TMPDIR to a simpler path")
        is_program = match["program"] and match[0] not in self._view.paths
        local = self._programs[match["program"]].as_posix() if is_program else root + match[0]
        return self._replaced("path", match[0], local)

    def _with_local_addresses(self, script: _Script) -> str:
        names, ports = "|".join(map(re.escape, self._view.host_names)), self._view.ports()
        numbers = "|".join(map(str, ports)) or "(?!)"
        pattern = rf"""(?P<before> {_BEFORE_HOST} | (?<=\s)(?=(?i:{names}):(?:{numbers})\s) )
            (?P<host>(?i:{names})) (?![\w.@-]) (?: (?P<colon>[:/ ]) (?P<port>{numbers})\b )?
            | (?P<setting>{_PORT_SETTING}) (?P<number>{numbers})\b"""

        def local_port(port: int) -> str:
            return self._replaced("port", str(port), str(ports[port]))

        def local(match: re.Match[str]) -> str:
            if not script.may_be_address(match.end() - 1):
                return match[0]
            if match["setting"]:
                return match["setting"] + local_port(int(match["number"]))
            text = match["before"] + self._replaced("host name", match["host"], "localhost")
            if match["port"]:
                return text + match["colon"] + local_port(int(match["port"]))
            default = _DEFAULT_PORTS.get(match["scheme"], 0)
            if ports.get(default, default) == default or script.text.startswith(":", match.end()):
                return text
            return f"{text}:{local_port(default)}"

        return re.sub(pattern, local, script.text, flags=re.VERBOSE)

    def _replaced(self, kind: str, old: str, new: str) -> str:
        if old != new and old not in self._reported:
            self._reported.add(old)
            self._report(f"in set-up scripts and variables, the {kind} {old} becomes {new}")
        return new


class _Script:
    """Classifies the positions in a script by the program that receives their text."""

    def __init__(self, text: str, is_shell: bool, receiver: Callable[[str], str | None]) -> None:
        self.text, self._is_shell, self._receiver = text, is_shell, receiver

    @cached_property
    def _words(self) -> list[Word]:
        return split_script(self.text) if self._is_shell else []

    def _word_at(self, position: int) -> Word | None:
        """Return the innermost word that contains a position."""
        end = bisect_right(self._words, position, key=lambda word: word.start)
        earlier = (self._words[index] for index in reversed(range(end)))
        return next((word for word in earlier if position < word.end), None)

    def may_be_file(self, position: int) -> bool:
        word = self._word_at(position)
        if word is None or word.arguments_before is None:
            return word is None or word.program != COMMENT
        is_pattern = word.program == "grep" and word.arguments_before == 0
        return not is_pattern and self._receiver(word.program) not in TOOLS

    def may_be_address(self, position: int) -> bool:
        word = self._word_at(position)
        if word is None or word.is_redirection:
            return True
        if word.program == COMMENT or self._receiver(word.program):
            return False
        is_local = word.variable and word.program in _WITHOUT_EFFECT
        return not is_local or word.variable in self._passed_variables

    @cached_property
    def _passed_variables(self) -> Collection[str]:
        """The variables that may reach a program which does not resolve addresses itself."""
        passed: set[str] = set()
        sources: dict[str, set[str]] = {}
        for word in self._words:
            names = set(re.findall(r"\$\{?(\w+)", word.text))
            if word.variable:
                sources.setdefault(word.variable, set()).update(names)
            is_kept = word.program in _WITHOUT_EFFECT or self._receiver(word.program)
            if word.is_redirection or not is_kept:
                passed |= {*names, word.variable or word.text}  # `export NAME`
        if any(word.program in {".", "source"} for word in self._words):
            return sources
        if all(word.program in _WITHOUT_EFFECT for word in self._words):
            return sources  # a file of settings, which another script reads
        while added := {name for each in passed for name in sources.get(each, ())} - passed:
            passed |= added
        return passed
