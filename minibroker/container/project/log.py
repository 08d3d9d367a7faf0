"""The log file of a broker that runs in the background, and its size limit."""

from __future__ import annotations

import os
import threading
import time
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Self

LOG, PREVIOUS_LOG = "broker.log", "previous.log"
MAX_SIZE = 10 << 20
"""The size at which the log replaces the previous log."""
READ_SIZE = 64 << 10
FOLLOW_INTERVAL = 0.1
"""Seconds between two reads of a log that is being followed."""
_FLUSH = b"\0"


def rotate(log: Path) -> None:
    """Make the log the previous one. Windows cannot rename a file that is open, so empty it."""
    try:
        log.replace(log.with_name(PREVIOUS_LOG))
    except PermissionError:
        log.write_bytes(b"")


def is_standard_error(log: Path) -> bool:
    """Return whether this process writes to the log, as it does in the background."""
    return log.exists() and os.path.samestat(os.fstat(2), log.stat())


class LimitedLog:
    """Passes standard error through a pipe, so that the limit also applies to child processes."""

    def __init__(self, log: Path) -> None:
        self._log, self._flushed = log, threading.Event()

    def __enter__(self) -> Self:
        reader, writer = os.pipe()
        os.dup2(writer, 2)
        os.close(writer)
        threading.Thread(target=self._copy, args=[reader], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.flush()
        with suppress(OSError), self._log.open("ab") as file:
            os.dup2(file.fileno(), 2)

    def flush(self) -> None:
        """Return when the output so far is in the file."""
        self._flushed.clear()
        os.write(2, _FLUSH)
        self._flushed.wait()

    def _copy(self, reader: int) -> None:
        while data := os.read(reader, READ_SIZE):
            with suppress(OSError):  # a full disk loses lines, but must not block the broker
                self._append(data.replace(_FLUSH, b""))
            if _FLUSH in data:
                self._flushed.set()
        os.close(reader)

    def _append(self, data: bytes) -> None:
        with suppress(FileNotFoundError):
            if self._log.stat().st_size + len(data) > MAX_SIZE:
                rotate(self._log)
        with self._log.open("ab") as file:
            file.write(data)


class LogReader:
    """Reads what is appended to a log, also after its rotation."""

    def __init__(self, log: Path, with_previous: bool) -> None:
        self._log, self._position = log, 0
        self._seen = None if with_previous else log.stat()
        self._decoder = getincrementaldecoder("utf-8")("replace")

    def read(self) -> str:
        """Return the text that is new since the last call."""
        data = b""
        with suppress(FileNotFoundError), self._log.open("rb") as file:
            seen, self._seen = self._seen, os.fstat(file.fileno())
            if not (seen and os.path.samestat(seen, self._seen)):
                with suppress(FileNotFoundError):
                    data = self._log.with_name(PREVIOUS_LOG).read_bytes()[self._position :]
                self._position = 0
            file.seek(self._position if self._position <= self._seen.st_size else 0)
            data += file.read()
            self._position = file.tell()
        return self._decoder.decode(data)

    def follow(self, is_running: Callable[[], bool]) -> Iterator[str]:
        """Yield new text until the broker has stopped."""
        while is_running():
            yield self.read()
            time.sleep(FOLLOW_INTERVAL)
        yield self.read()
