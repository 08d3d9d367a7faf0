"""`memory://` and `file://` in a forked child either work or raise an error with advice."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue, aio, exceptions

from ...support.forking import FORK_MARKS, run_in_fork

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = FORK_MARKS


@pytest.fixture(params=["memory", "file"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return "memory://forks" if request.param == "memory" else f"file://{tmp_path}"


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with Connection(url) as connection:
        connection.Producer().publish("parent", routing_key="jobs", declare=[Queue("jobs")])
        yield connection


def refused(error: Exception) -> str:
    """Assert that the error is a connection error with advice, and return "refused"."""
    assert isinstance(error, (*Connection.connection_errors, exceptions.OperationalError))
    text = str(error)
    assert f"process {os.getppid()}" in text
    assert "broker.listen()" in text or "?shared=true" in text
    return "refused"


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("call", ["publish", "retry", "get", "drain", "declare", "channel"])
def test_an_inherited_connection_reports_that_its_broker_is_in_the_parent(
    connection: Connection, call: str
) -> None:
    producer, simple = connection.Producer(), connection.SimpleQueue("jobs")
    calls: dict[str, Any] = {
        "publish": lambda: producer.publish("child", routing_key="jobs"),
        "retry": lambda: producer.publish("child", routing_key="jobs", retry=True),
        "get": lambda: simple.get(timeout=5),
        "drain": lambda: connection.drain_events(timeout=5),
        "declare": lambda: Queue("other")(connection).declare(),
        "channel": connection.channel,
    }

    def use() -> str:
        try:
            calls[call]()
        except Exception as error:  # noqa: BLE001 -- looked at there
            return refused(error)
        return "no error"

    assert run_in_fork(use) == "refused"
    assert simple.get(timeout=5).payload == "parent"


@pytest.mark.integration
def test_closing_an_inherited_connection_is_harmless(connection: Connection) -> None:
    assert run_in_fork(connection.close) == "None"
    assert connection.SimpleQueue("jobs").get(timeout=5).payload == "parent"


@pytest.mark.integration
def test_a_directory_open_in_the_parent_is_rejected_with_advice(tmp_path: Path) -> None:
    url = f"file://{tmp_path}"

    def use() -> str:
        try:
            Connection(url).connect()
        except exceptions.OperationalError as error:
            assert f"{tmp_path.as_uri()}?shared=true" in str(error)
            return refused(error)
        return "no error"

    with Connection(url) as connection:
        connection.SimpleQueue("jobs").put("parent")
        assert run_in_fork(use) == "refused"
        assert connection.SimpleQueue("jobs").get(timeout=5).payload == "parent"


@pytest.mark.integration
def test_a_child_cannot_open_a_name_that_its_parent_is_using() -> None:
    def use() -> str:
        for connect in (Connection("memory://forks").connect, lambda: asyncio.run(open_async())):
            with pytest.raises(RuntimeError, match="shared=true.*another name"):
                connect()
        for name in ("closed", "other"):
            with Connection(f"memory://{name}") as own:
                own.SimpleQueue("jobs").put("child")
                assert own.SimpleQueue("jobs").get(timeout=5).payload == "child"
        return "done"

    async def open_async() -> None:
        await aio.connect("memory://forks")

    Connection("memory://closed").connect().close()
    with Connection("memory://forks") as connection:
        connection.connect()
        assert run_in_fork(use) == "done"


def test_an_inherited_asyncio_connection_reports_the_same_error(url: str) -> None:
    async def publish(channel: aio.Channel) -> None:
        await channel.publish("", "jobs", b"child")

    async def main() -> str:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("jobs")

            def use() -> str:
                try:
                    asyncio.run(publish(channel))
                except Exception as error:  # noqa: BLE001 -- looked at there
                    return refused(error)
                return "no error"

            return run_in_fork(use)

    assert asyncio.run(main()) == "refused"


@pytest.mark.integration
def test_an_asyncio_connection_over_a_socket_stays_with_the_parent() -> None:
    async def main() -> str:
        with Broker() as broker, broker.listen() as server:
            async with aio.connect(server.url) as connection:
                channel = await connection.channel()
                queue = await channel.declare_queue("jobs")
                await channel.publish("", "jobs", b"x")
                message = await queue.get()
                assert message is not None

                def use() -> str:
                    results = []
                    for call in (lambda: asyncio.run(queue.purge()), message.ack):
                        try:
                            call()
                        except exceptions.ConnectionLost as error:
                            results.append(f"parent process {os.getppid()}" in str(error))
                    return str(results)

                return run_in_fork(use)

    assert asyncio.run(main()) == "[True, True]"


DAEMON = """
import os, sys
from minibroker_client import Connection, Queue
connection = Connection(sys.argv[1])
producer = connection.Producer()
producer.publish("before", routing_key="q", declare=[Queue("q")])
if os.fork():
    os._exit(0)
if os.fork():
    os._exit(0)
if sys.argv[2] == "new":
    connection = Connection(sys.argv[1])
    producer = connection.Producer()
producer.publish("after", routing_key="q", retry=True)
queue = connection.SimpleQueue("q")
print([queue.get(timeout=5).payload for _ in range(2)])
"""


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("which", ["new", "inherited"])
def test_a_program_that_daemonizes_keeps_using_its_directory(tmp_path: Path, which: str) -> None:
    command = [sys.executable, "-W", "ignore", "-c", DAEMON, f"file://{tmp_path}", which]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=100)
    assert (done.stdout, done.stderr) == ("['before', 'after']\n", "")
