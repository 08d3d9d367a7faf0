"""Gives each process its own connections for a blocking client that it has inherited."""

from __future__ import annotations

import os
from typing import Protocol


class Closable(Protocol):
    """Connections that end when they are closed or garbage-collected."""

    @property
    def is_closed(self) -> bool:
        """Whether closing has begun."""
        ...

    def close(self) -> None:
        """Disconnect, or wait for an earlier call that was interrupted."""


class ByProcess[T: Closable]:
    """The connections of each process. Thread-safe without a lock, which a fork could inherit."""

    def __init__(self) -> None:
        self._entries: dict[int, T] = {}
        """The entry of a parent process stays, so that a forked child does not finalize it."""

    def current(self) -> T | None:
        """Return this process's entry, unless it is closed."""
        entry = self._entries.get(os.getpid())
        if entry is not None and entry.is_closed:
            self._forget(entry)
            return None
        return entry

    def add(self, entry: T) -> T:
        """Add an entry. If threads race, one is returned, and the others are garbage-collected."""
        return self._entries.setdefault(os.getpid(), entry)

    def close(self) -> None:
        """Close this process's entry, if any."""
        if (entry := self._entries.get(os.getpid())) is not None:
            entry.close()
            self._forget(entry)  # only now, so that a second call can finish an interrupted one

    def _forget(self, entry: T) -> None:
        if self._entries.get(os.getpid()) is entry:  # another thread may have reconnected
            self._entries.pop(os.getpid(), None)
