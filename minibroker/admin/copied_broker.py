"""A broker on a private copy of a data directory, for reading one that has an older format."""

from __future__ import annotations

import asyncio
import socket
import weakref
from contextlib import ExitStack
from pathlib import Path
from threading import Thread

from ..broker.broker import Broker
from ..common.descriptors import raise_open_file_limit
from ..management.directory_api import DirectoryApi
from ..storage.inspection.scratch_copy import ScratchCopy


class CopiedBroker:
    """A broker and its files, which are closed once neither an owner nor a request uses them."""

    def __init__(self, directory: Path) -> None:
        """Open the copy. Raises `LogLocked` if the directory is open, `LogError` or `OSError`."""
        raise_open_file_limit()
        with ExitStack() as cleanup:
            self.files = ScratchCopy(directory, cleanup.enter_context(ExitStack()))
            self._broker = broker = cleanup.enter_context(Broker(data=self.files))
            # The next command starts from the original again, so no backlog may be left for later.
            broker._run_due(broker.clock.now())
            # The garbage collector may run in one of the threads that closing waits for.
            closer = Thread(target=cleanup.pop_all().close, name="minibroker-copy", daemon=True)
        weakref.finalize(self, closer.start).atexit = False

    def connect(self, timeout: float | None) -> socket.socket:
        """Return a socket on which a new thread serves the HTTP API."""
        client, server = socket.socketpair()
        client.settimeout(timeout)
        Thread(target=self._serve, args=(server,), name="minibroker-copy", daemon=True).start()
        return client

    def _serve(self, sock: socket.socket) -> None:
        asyncio.run(DirectoryApi(self._broker).serve(sock))
