"""The connection and the thread that receive a consumer's notifications.

The thread reads even while the application is busy. The server keeps each notification until every
listener has read it, and rejects all commits that notify once its queue is full.
"""

from __future__ import annotations

import logging
import threading
from contextlib import closing
from dataclasses import replace

from minibroker.common.green import join_thread

from ...transport.base import Address
from ...transport.wakeups import SocketWakeup
from .database import Database
from .readiness import Readiness
from .schema import Schema

logger = logging.getLogger(__name__)
RETRY_INTERVAL = 10.0
CLOSE_TIMEOUT = 0.5
"""Seconds to wait for the thread. If it is still connecting, it disconnects by itself later."""


class Listener:
    """Marks queues as ready when they are notified. While it is disconnected, consumers poll."""

    def __init__(self, address: Address, schema: Schema, readiness: Readiness) -> None:
        self._address, self._schema, self._readiness = address, schema, readiness
        self._stopped, self._wakeup = threading.Event(), SocketWakeup()
        self._thread = threading.Thread(target=self._run, name="minibroker-listen", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        has_warned = False
        with closing(self._wakeup):
            while not self._stopped.is_set():
                try:
                    self._listen()
                except Exception as error:  # noqa: BLE001 -- also from the password function
                    if self._readiness.is_listening:
                        self._readiness.on_listening(False)
                    # If the server is gone, the driver is closed before a warning is due.
                    if not self._stopped.wait(RETRY_INTERVAL) and not has_warned:
                        logger.warning("polling, because notifications are unavailable: %s", error)
                        has_warned = True

    def _listen(self) -> None:
        address = self._address
        if address.password_function is not None:  # a token may have expired since the first login
            address = replace(address, password=address.password_function())
        with closing(Database(address)) as database:
            database.run_script(self._schema.sql("LISTEN {schema}"))
            self._readiness.on_listening(True)
            for queue in database.notifications(self._wakeup.fileno()):
                self._readiness.mark_ready(queue)

    def close(self) -> None:
        """Disconnect and end the thread."""
        if self._thread.is_alive():  # it is not in a forked child
            self._stopped.set()
            self._wakeup.set()
            if self._thread is not threading.current_thread():  # any thread may collect garbage
                join_thread(self._thread, CLOSE_TIMEOUT)
