"""Rewrites a program's source to import `minibroker_client` instead of Kombu.

py-amqp's exceptions, which Kombu users catch by name, are imported from the client too. The names
that the imports bind and the rest of the program are unchanged.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["CHANGES", "change_imports", "changed"]

CHANGES = tuple(
    (re.compile(old, re.MULTILINE), new)
    for old, new in (
        (r"^(\s*)from kombu\b", r"\1from minibroker_client"),
        (r"^(\s*)import kombu( as \w+)$", r"\1import minibroker_client\2"),
        (r"^(\s*)import kombu$", r"\1import minibroker_client as kombu"),
        (
            r"^(\s*)import kombu(\.[\w.]+)$",
            r"\1import minibroker_client\2, minibroker_client as kombu",
        ),
        (r"^(\s*)from amqp import exceptions\b", r"\1from minibroker_client import exceptions"),
        (r"^(\s*)from amqp\.exceptions import\b", r"\1from minibroker_client.exceptions import"),
        (r"""(?<=["'])kombu(?=\.\w)""", "minibroker_client"),  # mock.patch targets
    )
)
"""Patterns and their replacements."""


def changed(code: str) -> str:
    """Return a module's source with its imports rewritten."""
    for old, new in CHANGES:
        code = old.sub(new, code)
    return code


def change_imports(source: Path) -> None:
    """Rewrite the imports of all modules in a directory tree."""
    for path in source.rglob("*.py"):
        code = path.read_text(encoding="utf-8")
        if "kombu" in code:
            path.write_text(changed(code), encoding="utf-8")
