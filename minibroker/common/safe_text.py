"""Makes text from a file or a peer safe to show in an error message."""

from __future__ import annotations

import re

from .urls import mask_query_secrets

MAX_MESSAGE_LENGTH = 1000
"""The number of characters beyond which `safe_message` omits the middle of a message."""
_URL_PASSWORD = r"""(?x)(://[^:/@\s\[]*:)
        (?!\d+(?:[^\w@\s][^@\s]*)?(?:\s|$))  # a port
        (?:[^@]*(?:@[^@\s]*)*(?=@)|\S+)     # up to the last @, unless the URL was cut off"""
_NATS_TOKEN = r"(?i)(nats://)[^:/@\s]+(?=:?@)"
_SECRET_FIELD = r"""(?xi)((?:\{|,[ ])'[\w-]{0,30}(?:pass|secret|seed|token)[\w-]{0,30}':[ ])
        (?:'(?:[^'\\]|\\.)*'?|"(?:[^"\\]|\\.)*"?|[^,}]+)"""
"""Matches an entry such as `'password': 'secret'` in the `repr` of a dictionary."""


def printable(text: str) -> str:
    """Replace control characters and other unprintable ones with Python escapes."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def safe_message(message: object) -> str:
    """Return a message that quotes input as one short, printable line.

    Passwords in URLs and in dictionaries are masked.
    """
    text = str(message)
    if len(text) <= MAX_MESSAGE_LENGTH:
        return printable(_masked(text))
    # Mask more than is shown, because a cut could separate a password from its context.
    start, end = _masked(text[: 4 * MAX_MESSAGE_LENGTH]), _masked(text[-4 * MAX_MESSAGE_LENGTH :])
    half = MAX_MESSAGE_LENGTH // 2
    return printable(f"{start[:half]} ... {end[-half:]}")


def _masked(text: str) -> str:
    text = mask_query_secrets(text)
    for secret in (_NATS_TOKEN, _URL_PASSWORD, _SECRET_FIELD):
        text = re.sub(secret, r"\1**", text)
    return text
