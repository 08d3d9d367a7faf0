"""Simulates killing a test broker's process, and restarts the broker."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from ...errors import ConnectionForced
from ...server import HostedServer
from ...snapshots import after_restart, apply, take
from ...storage.commit import DurabilityOptions
from ..watching.recorder import recording_net_changes
from .faulty_socket import abort_connection

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

DURABILITY = DurabilityOptions("never")
"""The durability options for a test broker's data directory."""
KILLED = "the broker was killed by the test"
SERVER_REPLY_TIMEOUT = 5.0
"""Seconds to wait for a server's reply. Its loop may be waiting for a lock that the test holds."""


def check_kill(broker: TestBroker, keep: bool) -> None:
    """Raise ValueError for `keep=False` on a broker with a data directory."""
    if broker._model.journal is not None and not keep:
        raise ValueError(
            "kill(keep=False) is not supported with a data directory (data=...): close the "
            "broker and create a new one with an empty directory"
        )


def kill(broker: TestBroker, keep: bool) -> None:
    """Kill a broker, and wait until its servers have dropped their clients."""
    check_kill(broker, keep)
    broker.settler.read_pending()
    kill_nowait(broker, keep)
    for server in list(broker._hosted):
        with suppress(RuntimeError):  # the server is closed
            while server._call_in_loop(lambda asked: bool(asked.connections), SERVER_REPLY_TIMEOUT):
                pass  # a transport reports its closure one loop iteration later
    if broker._log_needs_reopen:
        _reopen(broker)


def kill_nowait(broker: TestBroker, keep: bool) -> None:
    """Perform the non-blocking part of `kill`. Safe in any thread, including a server's.

    With a data directory, non-durable state remains until `kill` or `restart` finishes the job.
    """
    with broker._model.lock:
        if broker.killed:
            return
        logged = broker._model.journal is not None
        snapshot = None
        if not logged:
            snapshot = after_restart(take(broker)) if keep else take(broker).emptied()
        broker.faults.clients.down = True
        for connection in list(broker._model.connections()):
            broker.faults.reconnects.add(connection.channels)
            abort_connection(connection, KILLED)
        broker.faults._on_kill(keep)
        if snapshot is not None:
            with recording_net_changes(broker, broker.recorder, KILLED):
                apply(broker, snapshot)
        broker._log_needs_reopen = logged
        for server in broker._hosted:
            with suppress(RuntimeError):  # the server is closed
                server.call_soon(lambda asked: asked._abort_all())


def restart(broker: TestBroker) -> None:
    """Restart a broker on the same ports, killing it first if it is running."""
    kill(broker, keep=True)
    broker.faults.clients.down = False
    try:
        for hosted in list(broker._hosted):
            _listen_again(hosted)
    except OSError:
        kill_nowait(broker, keep=True)
        raise
    with broker._model.lock:
        broker.faults._record("restart", "restarted the broker")


def _listen_again(hosted: HostedServer) -> None:
    with suppress(RuntimeError):  # the server is closed
        server = hosted._call_in_loop(lambda asked: asked, SERVER_REPLY_TIMEOUT)
        asyncio.run_coroutine_threadsafe(server._listen_again(), server.loop).result(
            SERVER_REPLY_TIMEOUT
        )


def _reopen(broker: TestBroker) -> None:
    """Close the data directory and recover the broker from it, as a new process would."""
    assert broker._durability is not None
    assert broker.data is not None
    broker._durability.close()
    model = broker._model
    with model.lock, recording_net_changes(broker, broker.recorder, KILLED):
        model.journal = None
        for vhost in list(broker.vhosts.values()):
            model.remove_vhost(vhost, ConnectionForced(KILLED))  # even if it is protected
        model.add_vhost("/")
        broker._open(broker.directory or broker.data, DURABILITY)
        broker._log_needs_reopen = False
