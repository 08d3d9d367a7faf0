"""Runs the example programs as subprocesses, and inspects their queues."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection

from ...support.freezing import freeze
from ...support.servers.process import ServerProcess
from ...support.servers.serve import environment
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Iterator

    from ...support.servers.base import AmqpServer

EXAMPLES = Path(__file__).parents[3] / "examples"


class Programs:
    """The processes that one test has started."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._started: list[ServerProcess] = []

    def start(self, ready: str, *command: str, **variables: str) -> ServerProcess:
        """Run Python in the examples folder, and wait for the output `ready` unless it is empty."""
        log = self._directory / f"program-{len(self._started)}.log"
        # Some programs report readiness on standard error.
        shell = ["sh", "-c", 'cd "$0" && exec "$@" 2>&1', EXAMPLES, sys.executable]
        program = ServerProcess([*shell, *command], log, environment(**variables))
        self._started.append(program)
        if ready:
            program.wait_for(ready, TIMEOUT)
        return program

    def close(self) -> None:
        """Kill all processes."""
        for program in self._started:
            program.kill()


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    instance = Programs(tmp_path)
    yield instance
    instance.close()


@pytest.fixture
def connection(fresh_amqp_server: AmqpServer) -> Iterator[Connection]:
    """Yield a connection with publisher confirms."""
    options = {"confirm_publish": True}
    with Connection(fresh_amqp_server.url, transport_options=options) as instance:
        yield instance


def ready_count(connection: Connection, queue: str) -> int:
    with connection.channel() as channel:
        return channel.queue_declare(queue, passive=True).message_count


def pause(program: ServerProcess) -> None:
    """Freeze a program, so that further deliveries to it remain unacked."""
    freeze(program.pid)


def resume(program: ServerProcess) -> None:
    os.kill(program.pid, signal.SIGCONT)
