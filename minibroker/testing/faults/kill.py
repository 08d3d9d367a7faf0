"""Simulates killing a test broker's process, and restarts the broker."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import TYPE_CHECKING

from ...common.unix_sockets import AF_UNIX
from ...errors import ConnectionForced
from ...server import HostedServer, Server
from ...storage.commit import DurabilityOptions
from ..snapshots import after_restart, apply, take
from ..watching.recorder import set_back
from .faulty_socket import cut

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

OPTIONS = DurabilityOptions("never")
"""The durability options for a test broker's data directory."""
KILLED = "the broker was killed by the test"
ANSWER = 5.0
"""Seconds to wait for a server's reply. Its loop may be waiting for a lock that the test holds."""


def check_kill(broker: TestBroker, keep: bool) -> None:
    """Raise ValueError for `keep=False` on a broker with a data directory."""
    if broker.model.journal is not None and not keep:
        raise ValueError(
            "kill(keep=False) is not supported with a data directory (data=...): close the "
            "broker and create a new one with an empty directory"
        )


def kill(broker: TestBroker, keep: bool) -> None:
    """Kill a broker, wait until its servers have dropped their clients, and reserve its ports."""
    check_kill(broker, keep)
    broker.settler.take_in()
    die(broker, keep)
    for server in list(broker.hosted):
        with suppress(RuntimeError):  # the server is closed
            while server.call_in_loop(lambda asked: bool(asked.connections), ANSWER):
                pass  # a transport reports its closure one loop iteration later
            broker.kept_ports += server.call_in_loop(_keep_ports, ANSWER)
    if broker.log_is_open:
        _reopen(broker)


def die(broker: TestBroker, keep: bool) -> None:
    """Perform the non-blocking part of `kill`. Safe in any thread, including a server's.

    With a data directory, non-durable state remains until `kill` or `restart` finishes the job.
    """
    with broker.model.lock:
        if broker.killed:
            return
        logged = broker.model.journal is not None
        snapshot = None
        if not logged:
            snapshot = after_restart(take(broker)) if keep else take(broker).emptied()
        broker.faults.clients.down = True
        for connection in list(broker.model.connections()):
            cut(connection, KILLED)
        broker.faults.died(keep)
        if snapshot is not None:
            with set_back(broker, broker.recorder, KILLED):
                apply(broker, snapshot)
        broker.log_is_open = logged
        for server in broker.hosted:
            with suppress(RuntimeError):  # the server is closed
                server.call_soon(lambda asked: asked.abort_all())


def restart(broker: TestBroker) -> None:
    """Restart a broker on the same ports, killing it first if it is running."""
    kill(broker, keep=True)
    let_go_of_ports(broker)
    broker.faults.clients.down = False
    try:
        for hosted in list(broker.hosted):
            _listen_again(hosted)
    except OSError:
        die(broker, keep=True)
        raise
    with broker.model.lock:
        broker.faults.note("restart", "restarted the broker")


def _listen_again(hosted: HostedServer) -> None:
    with suppress(RuntimeError):  # the server is closed
        server = hosted.call_in_loop(lambda asked: asked, ANSWER)
        asyncio.run_coroutine_threadsafe(server.listen_again(), server.loop).result(ANSWER)


def _reopen(broker: TestBroker) -> None:
    """Close the data directory and recover the broker from it, as a new process would."""
    assert broker._durability is not None
    assert broker.data is not None
    broker._durability.close()
    model = broker.model
    with model.lock, set_back(broker, broker.recorder, KILLED):
        model.journal = None
        for vhost in list(broker.vhosts.values()):
            model.remove_vhost(vhost, ConnectionForced(KILLED))  # even if it is protected
        model.add_vhost("/")
        broker._open(broker.data, OPTIONS)
        broker.log_is_open = False


def _keep_ports(server: Server) -> list[socket.socket]:
    """Bind non-listening sockets to a server's ports, and return them.

    Connections are then refused, and no other program can take a port before the restart.
    """
    kept: list[socket.socket] = []
    for address, family, *_ in server._endpoints:
        if family != AF_UNIX:
            made = socket.socket(family, socket.SOCK_STREAM)
            kept.append(made)
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with suppress(OSError):  # another socket already took the port
                made.bind(address)
    return kept


def let_go_of_ports(broker: TestBroker) -> None:
    """Close the sockets that reserve a killed broker's ports."""
    kept, broker.kept_ports = broker.kept_ports, []
    for each in kept:
        each.close()
