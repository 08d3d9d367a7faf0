"""A broker belongs to the process that created it. A forked child gets an error and
does no harm.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.errors import BrokerElsewhere, LogLocked

from ..support.forking import FORK_MARKS, run_in_fork
from ..support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

pytestmark = FORK_MARKS

CALLS: dict[str, Callable[[Broker, LocalConnection, Channel], object]] = {
    "Channel.publish": lambda _, __, channel: channel.publish("", "q", b"child"),
    "Channel.get": lambda _, __, channel: channel.get("q"),
    "Channel.ack": lambda _, __, channel: channel.ack(1),
    "Channel.consume": lambda _, __, channel: channel.consume("q"),
    "Channel.declare_queue": lambda _, __, channel: channel.declare_queue("other"),
    "Connection.channel": lambda _, connection, __: connection.channel(),
    "Connection.drain": lambda _, connection, __: connection.drain(),
    "Broker.connect": lambda broker, _, __: broker.connect(),
    "Broker.add_user": lambda broker, _, __: broker.add_user("ada"),
    "Broker.sync": lambda broker, _, __: broker.sync(),
    "Broker.snapshot": lambda broker, _, __: broker.snapshot("nowhere"),
    "Broker.listen": lambda broker, _, __: broker.listen(),
    "Broker._run_due": lambda broker, _, __: broker._run_due(0),
}


@pytest.fixture(params=["memory", "log"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Broker]:
    with Broker(data=tmp_path if request.param == "log" else None) as broker:
        yield broker


def report_outcomes(
    calls: dict[str, Callable[..., object]], *arguments: object
) -> Callable[[], str]:
    """Return a function that runs the calls and reports each result or error."""

    def outcome(call: Callable[..., object]) -> str:
        try:
            return f"returned {call(*arguments)}"
        except BrokerElsewhere as error:
            return str(error)

    return lambda: "\n".join(f"{name}: {outcome(call)}" for name, call in calls.items())


@pytest.mark.integration
def test_every_call_in_a_child_raises_an_error_with_advice(broker: Broker) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q", durable=True)
        channel.consume("q")
        channel.publish("", "q", b"parent")
        outcomes = run_in_fork(report_outcomes(CALLS, broker, connection, channel)).split("\n")
        where = "in memory" if broker.directory is None else f"on {broker.directory}"
        for name, line in zip(CALLS, outcomes, strict=True):
            assert line.startswith(
                f"{name}: the broker {where} belongs to the parent process {os.getpid()} "
            )
            assert "open it after forking" in line
            assert "broker.listen()" in line or "broker.share()" in line
        assert connection.drain(timeout=1).message.body == b"parent"
        channel.ack(1)
        assert broker.vhosts["/"].queues["q"].message_count == 0


@pytest.mark.integration
def test_closing_everything_in_a_child_does_not_affect_the_parent(broker: Broker) -> None:
    with broker.connect() as connection, broker.listen() as server:
        channel = connection.channel()
        channel.declare_queue("own", durable=False, exclusive=True)
        channel.publish("", "own", b"kept")
        assert channel.get("own") is not None

        def close() -> tuple[bool, ...]:
            for each in (channel, connection, server, broker, broker):
                each.close()
            return channel.closed, connection.closed, broker.closed

        assert run_in_fork(close) == "(True, True, True)"
        channel.ack(1)
        assert broker.vhosts["/"].queues["own"].message_count == 0
        with socket.create_connection(("127.0.0.1", int(server.url.rpartition(":")[2]))):
            pass
        if broker.directory is not None:
            with pytest.raises(LogLocked):
                Broker(data=broker.directory)
        broker.sync()


@pytest.mark.integration
def test_a_child_never_waits_for_a_lock_that_a_thread_of_its_parent_holds(broker: Broker) -> None:
    held, end = threading.Event(), threading.Event()
    connection = broker.connect()
    channel, closed = connection.channel(), connection.channel()
    closed.close()

    def hold() -> None:
        with channel.lock:
            held.set()
            end.wait(1)

    def use() -> str:
        with pytest.raises(BrokerElsewhere):
            channel.publish("", "q", b"")
        with pytest.raises(Exception, match="closed"):
            closed.publish("", "q", b"")
        connection.close()
        broker.close()
        return "done"

    holder = threading.Thread(target=hold)
    holder.start()
    assert held.wait(10)
    try:
        assert run_in_fork(use) == "done"
    finally:
        end.set()
        holder.join()


def test_advancing_the_clock_in_a_child_does_not_affect_the_parents_broker() -> None:
    clock = ManualClock()

    def use() -> int:
        with Broker(clock=clock) as own:
            channel = own.connect().channel()
            channel.declare_queue("q")
            channel.publish("", "q", b"", Properties(expiration="1000"))
            clock.advance("2s")
            return own.vhosts["/"].queues["q"].message_count

    with Broker(clock=clock) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", arguments={"x-expires": 1000})
        assert run_in_fork(use) == "0"


@pytest.mark.integration
def test_a_child_keeps_neither_the_port_nor_the_clients_of_its_parents_server(
    broker: Broker,
) -> None:
    server = broker.listen("127.0.0.1")
    port = int(server.url.rpartition(":")[2])
    client = socket.create_connection(("127.0.0.1", port))
    client.sendall(b"AMQP\x00\x00\x09\x01")
    assert client.recv(1)  # connection.start: the server has accepted the client
    ready, go = os.pipe(), os.pipe()
    child = os.fork()
    if not child:  # pragma: no cover -- in another process
        os.write(ready[1], b"!")
        os.read(go[0], 1)
        os._exit(0)
    try:
        os.read(ready[0], 1)
        server.close(timeout=0)
        client.settimeout(10)
        while client.recv(4096):
            pass
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
    finally:
        client.close()
        os.write(go[1], b"!")
        os.waitpid(child, 0)
        for each in (*ready, *go):
            os.close(each)


DAEMON = """
import os, sys
from minibroker import Broker, Properties
broker = Broker(data=sys.argv[1])
channel = broker.connect().channel()
channel.declare_queue("q", durable=True)
channel.publish("", "q", b"before", Properties(delivery_mode=2))
if os.fork():
    os._exit(0)
with Broker(data=sys.argv[1]) as own:
    print(own.connect().channel().get("q").entry.message.body.decode())
"""


@pytest.mark.integration
def test_daemonizing_program_can_reopen_its_directory(tmp_path: Path) -> None:
    command: list[Any] = [sys.executable, "-W", "ignore", "-c", DAEMON, str(tmp_path)]
    assert subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=TIMEOUT
    ).stdout == ("before\n")


WORKER = """
import multiprocessing, sys
from minibroker import Broker, Properties

def work(directory):
    broker = Broker(data=directory)
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"result", Properties(delivery_mode=2))

if __name__ == "__main__":
    before = Broker(data=sys.argv[1] + "/parent")
    for name in ("one", "two"):
        directory = f"{sys.argv[1]}/{name}"
        child = multiprocessing.get_context("fork").Process(target=work, args=(directory,))
        child.start()
        child.join()
        with Broker(data=directory) as own:
            print(own.connect().channel().get("q").entry.message.body.decode())
"""


@pytest.mark.integration
def test_multiprocessing_child_persists_its_messages_on_exit(tmp_path: Path) -> None:
    command: list[Any] = [sys.executable, "-W", "ignore", "-c", WORKER, str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=TIMEOUT)
    assert (done.stdout, done.stderr) == ("result\nresult\n", "")
