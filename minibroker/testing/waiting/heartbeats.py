"""Heartbeats of a broker under test, which follow real time whatever its clock does.

A client wants to hear something although the clock stands still, and cannot be heard often enough
while the clock leaps by half an hour.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ...server import HostedServer, Server
from .unread_bytes import clients_of, is_half_open

ANSWER = 5.0
"""Seconds that a server has to answer."""
EVERY = 0.1
"""Real seconds between two heartbeats. No client can ask for more than one in a second, but Celery
looks only when something comes, or after up to ten seconds, whether it has an ack to send or is to
end.
"""


def keep_beating(server: Server, every: float = EVERY) -> None:
    """Send heartbeats to all who asked for some, now and again and again in real time.

    But not before a connection is open: aiormq takes nothing else for an answer. Called in the loop
    of the server.
    """
    with server.broker.model.guard:
        for each in server.connections:
            if each.protocol.heartbeats._half and each.protocol.model is not None:
                each.protocol._beat()
    server.loop.call_later(every, keep_beating, server, every)


def hear_all(server: HostedServer) -> None:
    """Take every client for heard just now, but those behind half-open sockets. By any thread."""
    for each in clients_of([server]):
        if not is_half_open(each):
            each.protocol.heartbeats.heard = True


@contextmanager
def excused(server: HostedServer) -> Iterator[None]:
    """Nobody is taken for gone meanwhile who is not heard. Not to be called in the loop."""
    connections = server.ask(lambda asked: list(asked.connections), ANSWER)
    protocols = [each.protocol for each in connections if not is_half_open(each)]
    those = [each for each in protocols if not each.heartbeats.excused]
    for each in those:
        each.heartbeats.excused = True
    try:
        yield
    finally:
        for each in those:
            # One from which nothing is read any more is excused for that reason.
            each.heartbeats.excused = each.held is not None
