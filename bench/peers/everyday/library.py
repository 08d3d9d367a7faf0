"""The base class of the libraries in the everyday benchmark."""

from __future__ import annotations

import secrets
from contextlib import ExitStack
from typing import Any

__all__ = ["BATCH", "DELAY", "PAGE", "PREFETCH", "TIMEOUT", "Library"]

PREFETCH = 100
BATCH = 20
PAGE = 100
"""The number of jobs that `jobs` reads."""
DELAY = 3600
TIMEOUT = 60


class Library:
    """A library with a new queue, and one method for each call that it supports.

    The methods that `calls.py` uses are all optional. Those of an asyncio library return
    awaitables. A body is a dict, which the library serializes and deserializes.
    """

    name = ""
    is_ours = False
    is_async = False

    def __init__(self, url: str, *helpers: int, **options: Any) -> None:
        """Choose a queue name, which also replaces `QUEUE` in the URL.

        The CPU time of the processes in `helpers` counts as the library's. The option `calls`
        restricts the library to the calls that it names, and `note` follows its name in the table.
        """
        self.queue = f"q{secrets.token_hex(6)}"
        self.url = url.replace("QUEUE", self.queue)
        self.helpers = helpers
        self.options = options
        self.closing: Any = ExitStack()

    def open(self) -> Any:
        """Connect and declare the queue."""
        raise NotImplementedError

    def close(self) -> Any:
        """Disconnect. The queue keeps its messages."""
        self.closing.close()
