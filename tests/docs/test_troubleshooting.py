"""Every message in docs/troubleshooting.md exists in the source."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import minibroker
import minibroker_client

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/troubleshooting.md").read_text(encoding="utf-8")
QUOTED = [
    text
    for line in re.findall(r"^### (.*)$", PAGE, re.MULTILINE)
    for text in re.findall(r"`([^`]+)`", line)
]
THIRD_PARTY_MESSAGES = {
    "Connection refused",
    "WRONG_VERSION_NUMBER",
    "fixture 'broker' not found",
    "module 'pika' has no attribute 'Connection'",
}
"""Messages from the operating system, OpenSSL, pytest and Python."""
PLACEHOLDER = "…"
MESSAGES = [each for each in QUOTED if each not in THIRD_PARTY_MESSAGES]


def string_literals(tree: ast.AST) -> list[str]:
    """Return a module's string literals, with `…` for each interpolated value."""
    found = []
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            parts = (
                str(getattr(each, "value", "")) if isinstance(each, ast.Constant) else PLACEHOLDER
                for each in node.values
            )
            found.append("".join(parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.append(re.sub(r"%[srd]", PLACEHOLDER, node.value))
    return found


@pytest.fixture(scope="module")
def texts() -> list[str]:
    """Return the string literals of the source files that may contain a documented message."""
    prefixes = re.compile(
        "|".join(re.escape(max(parts_of(each), key=len)[:12]) for each in MESSAGES)
    )
    packages = (Path(each.__file__).parent for each in (minibroker, minibroker_client))
    files = [file for package in packages for file in package.rglob("*.py")]
    sources = [file.read_text(encoding="utf-8") for file in files]
    return [
        text
        for each in sources
        if prefixes.search(each)
        for text in string_literals(ast.parse(each))
    ]


def parts_of(message: str) -> list[str]:
    """Split a message into the literal text between its placeholders."""
    words = re.sub(r"^(?:UsageWarning: |[A-Z_]+ - )", "", message)
    return [part.strip() for part in words.split(PLACEHOLDER)]


def contains_in_order(text: str, parts: list[str]) -> bool:
    at = 0
    for part in parts:
        at = text.find(part, at)
        if at < 0:
            return False
    return True


@pytest.mark.parametrize("message", MESSAGES)
def test_each_documented_message_exists_in_the_source(message: str, texts: list[str]) -> None:
    assert any(contains_in_order(text, parts_of(message)) for text in texts), message
