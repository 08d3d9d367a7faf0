"""The thread that keeps a connection's leases while its program works on the messages.

It also sends what may be sent together with more, and was not followed by anything: publishes of a
window of confirms, acks of a window of acks. It lives only while there is something to do.
"""

from __future__ import annotations

import logging
import threading
import time
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING
from weakref import ref

if TYPE_CHECKING:
    from .remote_connection import RemoteConnection

logger = logging.getLogger(__name__)
MOMENT = 0.02
"""Seconds for which something may lie here, to be sent with what follows."""


class LeaseRenewer:
    """Keeps one connection's leases. Thread-safe."""

    def __init__(self, connection: RemoteConnection) -> None:
        # Not to be what keeps a connection alive that its program has forgotten.
        self._connection = ref(connection)
        self._pause = connection.driver.lease_seconds / 6
        # Both may be used by a signal handler that interrupts their use: no `Event`, no `Lock`.
        self._wake: SimpleQueue[None] = SimpleQueue()
        self._lock = threading.RLock()
        self._running = False
        self._stopped = False

    def hold(self) -> None:
        """There is something to do from now on."""
        with self._lock:
            if not self._running and not self._stopped:
                self._running = True
                run = threading.Thread(target=self._run, name="minibroker-leases", daemon=True)
                run.start()

    def send_soon(self) -> None:
        """Something lies here and is to be sent in a moment."""
        self.hold()
        self._wake.put(None)

    def stop(self) -> None:
        """There is nothing to keep any more."""
        self._stopped = True
        self._wake.put(None)

    def _run(self) -> None:
        idle = 0
        while not self._stopped:
            with suppress(Empty):
                self._wake.get(timeout=self._pause)
                time.sleep(MOMENT)  # for what follows
            connection = self._connection()
            if connection is None or connection.closed:
                return
            # A driver learns how long leases really are when it has one.
            self._pause = connection.driver.lease_seconds / 6
            idle = 0 if connection.has_work() else idle + 1
            if idle > 60:
                with self._lock:  # from here on `hold` starts another thread
                    self._running = connection.has_work()
                    if not self._running:
                        return
            try:
                connection.keep_up()
            except Exception as error:  # noqa: BLE001 -- the program meets it at its next call
                logger.warning("leases could not be renewed: %s", error)
            del connection
