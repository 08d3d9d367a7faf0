"""Simulates killing a test broker's process, and restarts the broker."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress

from ...broker.broker import Broker
from ...errors import ConnectionForced
from ...server import HostedServer
from ...snapshots import after_restart, apply, take
from ...storage.commit import DurabilityOptions
from ...storage.segments.filesystem import FileSystem
from ..waiting.activity import Activity
from ..watching.recorder import recording_net_changes
from .fault import check_kill
from .faults import Faults
from .faulty_socket import abort_connection

DURABILITY = DurabilityOptions("never")
"""The durability options for a test broker's data directory."""
KILLED = "the broker was killed by the test"
SERVER_REPLY_TIMEOUT = 5.0
"""Seconds to wait for a server's reply. Its loop may be waiting for a lock that the test holds."""


class KillSwitch:
    """Kills and restarts one broker, whose data directory is `data`."""

    def __init__(
        self,
        broker: Broker,
        activity: Activity,
        faults: Faults,
        data: str | os.PathLike[str] | FileSystem | None,
    ) -> None:
        self._broker, self._activity, self._faults, self._data = broker, activity, faults, data
        self._needs_reopen = False
        """Whether the broker was killed and has not yet recovered from its data directory."""

    def kill(self, keep: bool) -> None:
        """Kill the broker, and wait until its servers have dropped their clients."""
        check_kill(self._broker._model, keep)
        self._activity.read_pending()
        self.kill_nowait(keep)
        for server in list(self._activity.servers):
            with suppress(RuntimeError):  # the server is closed
                while server._call_in_loop(lambda it: bool(it.connections), SERVER_REPLY_TIMEOUT):
                    pass  # a transport reports its closure one loop iteration later
        if self._needs_reopen:
            self._reopen()

    def kill_nowait(self, keep: bool) -> None:
        """Perform the non-blocking part of `kill`. Safe in any thread, including a server's.

        With a data directory, non-durable state remains until `kill` or `restart` finishes the job.
        """
        broker, faults = self._broker, self._faults
        with broker._model.lock:
            if faults.clients.down:
                return
            logged = broker._model.journal is not None
            snapshot = None
            if not logged:
                snapshot = after_restart(take(broker)) if keep else take(broker).emptied()
            faults.clients.down = True
            for connection in list(broker._model.connections()):
                faults.reconnects.add(connection.channels)
                abort_connection(connection, KILLED)
            faults._on_kill(keep)
            if snapshot is not None:
                with recording_net_changes(broker, self._activity.recorder, KILLED):
                    apply(broker, snapshot)
            self._needs_reopen = logged
            for server in self._activity.servers:
                with suppress(RuntimeError):  # the server is closed
                    server.call_soon(lambda asked: asked._abort_all())

    def restart(self) -> None:
        """Restart the broker on the same ports, killing it first if it is running."""
        self.kill(keep=True)
        self._faults.clients.down = False
        try:
            for hosted in list(self._activity.servers):
                _listen_again(hosted)
        except OSError:
            self.kill_nowait(keep=True)
            raise
        with self._broker._model.lock:
            self._faults._record("restart", "restarted the broker")

    def _reopen(self) -> None:
        """Close the data directory and recover the broker from it, as a new process would."""
        broker, model = self._broker, self._broker._model
        assert broker._durability is not None
        assert self._data is not None
        broker._durability.close()
        with model.lock, recording_net_changes(broker, self._activity.recorder, KILLED):
            model.journal = None
            for vhost in list(broker.vhosts.values()):
                model.remove_vhost(vhost, ConnectionForced(KILLED))  # even if it is protected
            model.add_vhost("/")
            broker._open(broker.directory or self._data, DURABILITY)
            self._needs_reopen = False


def _listen_again(hosted: HostedServer) -> None:
    with suppress(RuntimeError):  # the server is closed
        server = hosted._call_in_loop(lambda asked: asked, SERVER_REPLY_TIMEOUT)
        asyncio.run_coroutine_threadsafe(server._listen_again(), server.loop).result(
            SERVER_REPLY_TIMEOUT
        )
