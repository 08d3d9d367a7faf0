"""The broker of a shared data directory that a client has started, and when it exits."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from contextlib import suppress
from pathlib import Path

from ..common.descriptors import raise_open_file_limit
from ..common.directory_options import DirectoryOptions
from ..common.stop_flag import StopFlag
from ..server.hosting import HostedServer
from ..server.listener import Server
from ..server.settings import ServerSettings
from ..shared.files import LOG_FILE, ServingLock, create_file
from ..shared.isolation import remaining_limits
from ..storage.segments.ownership import no_follow_flag
from .broker import Broker

CHECK_INTERVAL = 1.0
"""The broker exits after this many seconds without any client."""
MAX_LOG_SIZE = 1 << 20
"""The size in bytes at which the log file is emptied."""
logger = logging.getLogger("minibroker.broker")


class OnDemandBroker:
    """A broker that serves its data directory for as long as it has clients."""

    def __init__(self, directory: Path, lock: ServingLock, options: DirectoryOptions) -> None:
        """Open the directory and accept clients."""
        self._stopping = StopFlag()
        self._accepted = -1
        """The number of accepted clients at the last check, or -1 if any was connected."""
        log_file = _LogFile(directory / LOG_FILE)
        logging.basicConfig(
            handlers=[log_file],
            format="%(asctime)s %(process)d %(levelname)s %(name)s: %(message)s",
        )
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: self._stopping.set())
        raise_open_file_limit()
        for name, value in remaining_limits().items():
            logger.warning("the broker process has inherited the hard limit %s=%d", name, value)
        self._broker = Broker._open_directory(str(directory), options)
        self._lock = lock
        self._listener = self._broker._new_listener(self._stopping.set)
        self._owns_directory = self._listener.address.owns_directory
        log_file.addFilter(lambda _: self._owns_directory())
        try:
            self._server = HostedServer(self._broker, self._listener, ServerSettings(heartbeat=0))
        except OSError:
            self._broker.close()
            raise
        self._broker.on_close(self._server.close)

    def run(self) -> None:
        """Serve until the broker is idle or asked to stop, then close it."""
        watching = self._server._call_in_loop(
            lambda server: asyncio.create_task(self._stop_when_idle(server))
        )
        self._stopping.wait()
        self._server.call_soon(lambda _: watching.cancel())
        # After `rm -r`, the path may belong to another broker, which a checkpoint would corrupt.
        if self._owns_directory():
            try:
                self._broker.close()
            except Exception:
                logger.exception("closing the broker failed")
            self._lock.release()

    async def _stop_when_idle(self, server: Server) -> None:
        try:
            while not self._close_if_idle():
                await asyncio.sleep(CHECK_INTERVAL)
                if server.connections:
                    self._accepted = -1
                    await self._listener.preload()  # not earlier, for the sake of short scripts
                    await server.empty.wait()
        finally:
            self._stopping.set()

    def _close_if_idle(self) -> bool:
        """Stop accepting clients if there has been none since the previous check."""
        listener, before = self._listener, self._accepted
        self._accepted = listener.accepted if listener.is_idle else -1
        if self._accepted == before != -1:
            listener.close()
            return True
        return False


class _LogFile(logging.Handler):
    """Appends to a file of limited size, which exists only once there is something to report."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._path = path

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(OSError):
            with suppress(FileExistsError):
                create_file(self._path, 0o600)
            flags = os.O_WRONLY | os.O_APPEND | no_follow_flag(self._path.parent)
            with open(os.open(self._path, flags), "ab") as file:  # noqa: PTH123 -- a descriptor
                if file.tell() > MAX_LOG_SIZE:
                    file.truncate(0)
                file.write(f"{self.format(record)}\n".encode(errors="replace"))
