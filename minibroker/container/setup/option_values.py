"""Parses the values of `--copy` and `--init`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath

from ...node.option_error import OptionError
from ..description import Mount, Script


def parse_copy(text: str) -> Mount:
    """Parse `--copy`. A final `/` names the target's directory. Raises `OptionError`."""
    local, colon, inner = text.removesuffix(":ro").rpartition(":")
    source, target = Path(local).expanduser(), PurePosixPath(inner)
    if inner.endswith("/") and not source.is_dir():
        target /= source.name
    if not (local and colon and target.is_absolute() and target.name) or ".." in target.parts:
        raise OptionError(f"--copy {text}: expected LOCAL_PATH:/CONTAINER/PATH")
    if not source.exists():
        raise OptionError(f"--copy {text}: {source} does not exist")
    return Mount(source, str(target))


def parse_scripts(values: Sequence[str]) -> Iterator[Script]:
    """Yield the scripts of `--init`, and of a directory its `*.sh` files. Raises `OptionError`."""
    for number, each in enumerate(values, 1):
        if not each.strip():
            raise OptionError("a script is required, as in: --init init.sh")
        if not os.path.isdir(each):  # noqa: PTH112 -- `Path` raises for a long command
            yield Script(_name(each, number if len(values) > 1 else None), each)
        elif files := sorted(Path(each).glob("*.sh")):
            yield from (Script(f"--init {file}", str(file)) for file in files)
        else:
            raise OptionError(f"--init {each}: the directory has no *.sh file")


def concealed(value: str) -> str:
    """Return a value of `--init` for a suggested command line, shortened if it mentions a login."""
    has_login = re.search(r"(?i)pass|user|secret|cookie|\s-\w*[pu]|://\S*@", value)
    return _shortened(value) if has_login else value


def _name(value: str, number: int | None) -> str:
    if (short := _shortened(value)) == value:
        return f"--init {value}"
    return f"--init '{short}'" + ("" if number is None else f" (number {number})")


def _shortened(value: str) -> str:
    """Reduce a command to its program, because its arguments may contain a password."""
    if os.path.isfile(value) or re.fullmatch(r"[\w./-]+", value):  # noqa: PTH113 -- as above
        return value
    program = re.match(r"[\w./-]+ ", value.lstrip())
    return f"{program[0] if program else ''}..."
