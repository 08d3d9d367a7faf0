"""Runs the example programs as subprocesses, and inspects their queues."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection

from ...cli.served import environment
from ...support.servers.process import ServerProcess

if TYPE_CHECKING:
    from collections.abc import Iterator

    from ...support.servers.base import AmqpServer

EXAMPLES = Path(__file__).parents[3] / "examples"
TIMEOUT = 40
"""Seconds after which a program is given up."""


class Programs:
    """Those that one test has started."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._started: list[ServerProcess] = []

    def start(self, ready: str, *command: str, **variables: str) -> ServerProcess:
        """Run `python` with these arguments in the folder of the examples, until it says `ready`;
        an empty text does not wait.
        """
        log = self._directory / f"program-{len(self._started)}.log"
        # Some tell it on standard error.
        into_one = ["sh", "-c", 'cd "$0" && exec "$@" 2>&1', EXAMPLES, sys.executable]
        program = ServerProcess([*into_one, *command], log, environment(**variables))
        self._started.append(program)
        if ready:
            program.wait_for(ready, TIMEOUT)
        return program

    def close(self) -> None:
        """End all of them at once."""
        for program in self._started:
            program.kill()


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    made = Programs(tmp_path)
    yield made
    made.close()


@pytest.fixture
def connection(fresh_amqp_server: AmqpServer) -> Iterator[Connection]:
    """What the test itself publishes is confirmed."""
    options = {"confirm_publish": True}
    with Connection(fresh_amqp_server.url, transport_options=options) as made:
        yield made


def ready_in(connection: Connection, queue: str) -> int:
    """How many messages of a queue no consumer has."""
    with connection.channel() as channel:
        return channel.queue_declare(queue, passive=True).message_count


def pause(program: ServerProcess) -> None:
    """Let a program stand still: what it is given from here on it has at hand, and unfinished."""
    os.kill(program.pid, signal.SIGSTOP)


def go_on(program: ServerProcess) -> None:
    """Let it go on."""
    os.kill(program.pid, signal.SIGCONT)
