"""Kombu's example programs work after their imports are changed to `minibroker_client`."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection

from ...support.installed import missing
from ..suites.runner import clean_environment, source_of
from .catalogue import VERSION

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...support.servers.base import AmqpServer

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
TIMEOUT = 60.0
URL = re.compile(r"'(py)?amqp://[^']*'")
# Left out: experimental/async_consume.py runs Kombu's own event loop, which is not here.

pytestmark = pytest.mark.parametrize("amqp_server", ["minibroker", "rabbitmq"], indirect=True)


class Examples:
    """The programs, with the URL of a server in them."""

    def __init__(self, place: Path, url: str) -> None:
        self.place, self.url = place, url
        for file in (source := source_of("kombu", VERSION) / "examples").rglob("*.py"):
            copy = place / file.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(URL.sub(repr(url), file.read_text(encoding="utf-8")), encoding="utf-8")

    def begin(self, *program: str) -> subprocess.Popen[str]:
        """Start one."""
        places = os.pathsep.join(map(str, (HERE, ROOT, ROOT / "client")))
        return subprocess.Popen(
            [sys.executable, "-W", "ignore", "-m", "as_kombu", *program],
            cwd=self.place,
            env=clean_environment() | {"PYTHONPATH": places, "PYTHONUNBUFFERED": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *program: str) -> str:
        """What one says that ends by itself."""
        with self.begin(*program) as process:
            try:
                said, _ = process.communicate(timeout=TIMEOUT)
            finally:
                process.kill()
        assert process.returncode == 0, said
        return said

    def beside(self, *program: str, queue: str, act: Callable[[], object], until: str) -> str:
        """What one says that consumes for ever, up to a line, when something is done beside it."""
        with self.begin(*program) as process:
            try:
                self._await_consumer(queue, process)
                act()
                lines = []
                assert process.stdout is not None
                for line in process.stdout:
                    lines.append(line)
                    if until in line:
                        break
            finally:
                process.kill()
        assert until in "".join(lines[-1:]), lines
        return "".join(lines)

    def _await_consumer(self, queue: str, process: subprocess.Popen[str]) -> None:
        end = time.monotonic() + TIMEOUT
        with Connection(self.url) as connection:
            while time.monotonic() < end and process.poll() is None:
                try:
                    if connection.default_channel.declare_queue(queue, passive=True).consumer_count:
                        return
                except connection.channel_errors:
                    pass
                time.sleep(0.05)
        raise AssertionError(f"nobody consumes from {queue}: {process.poll()}")

    def delete(self, *queues: str) -> None:
        with Connection(self.url) as connection:
            for queue in queues:
                connection.default_channel.delete_queue(queue)


@pytest.fixture
def examples(amqp_server: AmqpServer, tmp_path: Path) -> Examples:
    return Examples(tmp_path, f"{amqp_server.url}//")


def test_hello(examples: Examples) -> None:
    sent = examples.run("hello_publisher.py")
    assert sent.startswith("Sent: helloworld")
    assert examples.run("hello_consumer.py") == sent.replace("Sent", "Received")
    examples.delete("simple_queue")


def test_the_simple_interface(examples: Examples) -> None:
    examples.run("simple_send.py")
    assert examples.run("simple_receive.py") == "{'hello': 'world'}\n"
    examples.delete("kombu_demo")


def test_a_consumer_and_a_producer(examples: Examples) -> None:
    said = examples.beside(
        "complete_receive.py",
        queue="kombu_demo",
        act=lambda: examples.run("complete_send.py"),
        until="'routing_key': 'kombu_demo'",
    )
    assert "Received message: {'hello': 'world'}" in said
    examples.delete("kombu_demo")


def test_the_memory_transport(examples: Examples) -> None:
    assert "RECEIVED MESSAGE: {'foo': 'bar'}" in examples.run("memory_transport.py")


def test_delayed_delivery(examples: Examples) -> None:
    examples.run("delayed_infra.py")
    with Connection(examples.url) as connection:  # 30 seconds begin with 16
        channel = connection.default_channel
        assert channel.get("my_prefix_celery_delayed_4", no_ack=True) is not None
    examples.delete("destination", *(f"my_prefix_celery_delayed_{level}" for level in range(28)))


def test_remote_procedure_calls(examples: Examples) -> None:
    answers = []
    said = examples.beside(
        "rpc-tut6/rpc_server.py",
        queue="rpc_queue",
        act=lambda: answers.append(examples.run("rpc-tut6/rpc_client.py")),
        until="fib(30)",
    )
    assert "Awaiting RPC requests" in said
    assert answers == [" [x] Requesting fib(30)\n [.] Got 832040\n"]
    examples.delete("rpc_queue")


def test_the_task_queue(examples: Examples) -> None:
    said = examples.beside(
        "-m",
        "simple_task_queue.worker",
        queue="hipri",
        act=lambda: examples.run("-m", "simple_task_queue.client"),
        until="Hello Kombu",
    )
    assert "Got task: hello_task('Kombu')" in said
    examples.delete("hipri", "midpri", "lopri")


def test_greenlets_of_eventlet_share_a_connection(examples: Examples) -> None:
    if find_spec("eventlet") is None:
        missing("the module eventlet")
    examples.run("simple_eventlet_send.py")
    said = examples.run("simple_eventlet_receive.py").splitlines()
    assert sorted(said) == [f"{{'hello': 'world{number}'}}" for number in range(10)]
    examples.delete("kombu_demo")
