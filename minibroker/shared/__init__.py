"""Shared data directories, which several processes use through one broker.

One process serves the directory: a detached broker process that the first client starts,
`minibroker serve --data`, or an application that calls `Broker.share`. The other processes connect
to a socket whose address is stored in the directory. See docs/design/shared-directories.md.
"""

from __future__ import annotations

from .connecting import connect, stop_if_idle, take_over
from .files import ServingLock
from .launching import freeze_support

__all__ = ["ServingLock", "connect", "freeze_support", "stop_if_idle", "take_over"]
