"""examples/rpc.py: a caller and a server in two processes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...support.waiting import TIMEOUT, wait_until
from .conftest import Programs, pause, ready_count, resume

if TYPE_CHECKING:
    from minibroker_client import Connection

    from ...support.servers.base import AmqpServer
    from ...support.servers.process import ServerProcess

ARGUMENTS = ("10", "20", "30", "0", "90")
LAST = r"^fibonacci\(90\) = 2880067194370816120$"


def check_replies(caller: ServerProcess) -> None:
    """Wait for the caller to exit, and check the replies that it printed."""
    caller.wait_for(LAST, TIMEOUT)
    assert caller.process.wait(TIMEOUT) == 0
    written = caller.written().splitlines()  # includes the client's log
    assert [line for line in written if line.startswith("fibonacci")] == [
        "fibonacci(10) = 55",
        "fibonacci(20) = 6765",
        "fibonacci(30) = 832040",
        "fibonacci(0) = 0",
        "fibonacci(90) = 2880067194370816120",
    ]


def wait_for_prefetch(connection: Connection, calls: int) -> None:
    """Wait until the server has prefetched two calls and the rest are in the queue."""
    wait_until(lambda: ready_count(connection, "fibonacci") == calls - 2, "the calls")


def test_calls_are_answered_by_a_server_that_was_killed_and_started_again(
    fresh_amqp_server: AmqpServer, connection: Connection, programs: Programs
) -> None:
    program = ("rpc.py", fresh_amqp_server.url)
    server = programs.start("consuming", *program)
    pause(server)
    caller = programs.start("", *program, *ARGUMENTS)
    wait_for_prefetch(connection, 5)
    server.kill()
    programs.start("consuming", *program)
    check_replies(caller)


def test_a_caller_that_was_killed_and_started_again_gets_its_own_answers(
    fresh_amqp_server: AmqpServer, connection: Connection, programs: Programs
) -> None:
    program = ("rpc.py", fresh_amqp_server.url)
    server = programs.start("consuming", *program)
    pause(server)
    killed = programs.start("", *program, "1", "2", "3", "-4")
    wait_for_prefetch(connection, 4)
    killed.kill()
    caller = programs.start("", *program, *ARGUMENTS)
    wait_for_prefetch(connection, 9)
    resume(server)
    check_replies(caller)


def test_calls_survive_a_broker_restart(
    fresh_amqp_server: AmqpServer, connection: Connection, programs: Programs
) -> None:
    program = ("rpc.py", fresh_amqp_server.url)
    server = programs.start("consuming", *program)
    pause(server)
    caller = programs.start("", *program, *ARGUMENTS)
    wait_for_prefetch(connection, 5)
    fresh_amqp_server.restart()
    resume(server)
    check_replies(caller)
