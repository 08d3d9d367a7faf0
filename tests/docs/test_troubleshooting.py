"""Every message in docs/troubleshooting.md exists in the source."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import minibroker
import minibroker_client

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "troubleshooting.md").read_text(encoding="utf-8")
QUOTED = [
    text
    for line in re.findall(r"^### (.*)$", PAGE, re.MULTILINE)
    for text in re.findall(r"`([^`]+)`", line)
]
OF_OTHERS = {
    "Connection refused",
    "WRONG_VERSION_NUMBER",
    "fixture 'broker' not found",
    "module 'pika' has no attribute 'Connection'",
}
"""What the operating system, OpenSSL, pytest and Python say."""
ANYTHING = "…"
MESSAGES = [each for each in QUOTED if each not in OF_OTHERS]


def said(tree: ast.AST) -> list[str]:
    """The texts of a module, with `…` for each value in them."""
    found = []
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            parts = (
                str(getattr(each, "value", "")) if isinstance(each, ast.Constant) else ANYTHING
                for each in node.values
            )
            found.append("".join(parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.append(re.sub(r"%[srd]", ANYTHING, node.value))
    return found


@pytest.fixture(scope="module")
def texts() -> list[str]:
    """What the broker and the client can say, as far as the page may speak of it."""
    begins = re.compile("|".join(re.escape(max(parts_of(each), key=len)[:12]) for each in MESSAGES))
    places = (Path(each.__file__).parent for each in (minibroker, minibroker_client))
    files = [file for place in places for file in place.rglob("*.py")]
    sources = [file.read_text(encoding="utf-8") for file in files]
    return [text for each in sources if begins.search(each) for text in said(ast.parse(each))]


def parts_of(message: str) -> list[str]:
    """What stands between the values of a message."""
    words = re.sub(r"^(?:UsageWarning: |[A-Z_]+ - )", "", message)
    return [part.strip() for part in words.split(ANYTHING)]


def has_all(text: str, parts: list[str]) -> bool:
    """Whether these are in a text, in this order."""
    at = 0
    for part in parts:
        at = text.find(part, at)
        if at < 0:
            return False
    return True


@pytest.mark.parametrize("message", MESSAGES)
def test_each_documented_message_exists_in_the_source(message: str, texts: list[str]) -> None:
    assert any(has_all(text, parts_of(message)) for text in texts), message
