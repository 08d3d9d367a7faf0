"""The shutdown phases of a backend connection."""

from __future__ import annotations

from enum import Enum, auto


class Phase(Enum):
    """The shutdown phase of a connection. `closed` separately tracks its channels."""

    OPEN = auto()
    CLOSE_REQUESTED = auto()
    """A signal handler has called `close`, which runs once the interrupted call has finished."""
    CLOSING = auto()
    """No new lease is started."""
    ENDED = auto()
    """The driver is closed."""
