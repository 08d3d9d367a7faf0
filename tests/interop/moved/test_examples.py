"""Kombu's example programs work after their imports are changed to `minibroker_client`."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection

from ...support.installed import missing
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until
from ..suites.runner import clean_environment, source_of
from .catalogue import VERSION

if TYPE_CHECKING:
    from collections.abc import Callable


HERE = Path(__file__).parent
ROOT = HERE.parents[2]
URL = re.compile(r"'(py)?amqp://[^']*'")
# experimental/async_consume.py is excluded because the client lacks Kombu's event loop.


class Examples:
    """Copies of Kombu's example programs that connect to a test server."""

    def __init__(self, directory: Path, url: str) -> None:
        self.directory, self.url = directory, url
        for file in (source := source_of("kombu", VERSION) / "examples").rglob("*.py"):
            copy = directory / file.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(URL.sub(repr(url), file.read_text(encoding="utf-8")), encoding="utf-8")

    def start(self, *program: str) -> subprocess.Popen[str]:
        python_path = os.pathsep.join(map(str, (HERE, ROOT, ROOT / "client")))
        return subprocess.Popen(
            [sys.executable, "-W", "ignore", "-m", "as_kombu", *program],
            cwd=self.directory,
            env=clean_environment() | {"PYTHONPATH": python_path, "PYTHONUNBUFFERED": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *program: str) -> str:
        """Run a program to completion and return its output."""
        with self.start(*program) as process:
            try:
                output, _ = process.communicate(timeout=TIMEOUT)
            finally:
                process.kill()
        assert process.returncode == 0, output
        return output

    def run_consumer(self, *program: str, queue: str, act: Callable[[], object], until: str) -> str:
        """Start a consumer program, call `act`, and return the output up to the `until` line."""
        with self.start(*program) as process:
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
        def has_consumer() -> bool:
            assert process.poll() is None, f"the consumer exited with status {process.returncode}"
            try:
                declared = connection.default_channel.declare_queue(queue, passive=True)
            except connection.channel_errors:
                return False
            return declared.consumer_count > 0

        with Connection(self.url) as connection:
            wait_until(has_consumer, f"a consumer on {queue}")

    def delete(self, *queues: str) -> None:
        with Connection(self.url) as connection:
            for queue in queues:
                connection.default_channel.delete_queue(queue)


@pytest.fixture(params=["minibroker", pytest.param("rabbitmq", marks=pytest.mark.flaky(reruns=2))])
def examples(request: pytest.FixtureRequest, tmp_path: Path) -> Examples:
    if request.param == "rabbitmq":
        return Examples(tmp_path, request.getfixturevalue("rabbitmq_url"))
    return Examples(tmp_path, f"{shared_server('minibroker').url}//")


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
    output = examples.run_consumer(
        "complete_receive.py",
        queue="kombu_demo",
        act=lambda: examples.run("complete_send.py"),
        until="'routing_key': 'kombu_demo'",
    )
    assert "Received message: {'hello': 'world'}" in output
    examples.delete("kombu_demo")


def test_the_memory_transport(examples: Examples) -> None:
    assert "RECEIVED MESSAGE: {'foo': 'bar'}" in examples.run("memory_transport.py")


def test_delayed_delivery(examples: Examples) -> None:
    examples.run("delayed_infra.py")
    with Connection(examples.url) as connection:  # a 30 s delay starts in the 16 s queue
        channel = connection.default_channel
        assert channel.get("my_prefix_celery_delayed_4", no_ack=True) is not None
    examples.delete("destination", *(f"my_prefix_celery_delayed_{level}" for level in range(28)))


def test_remote_procedure_calls(examples: Examples) -> None:
    answers = []
    output = examples.run_consumer(
        "rpc-tut6/rpc_server.py",
        queue="rpc_queue",
        act=lambda: answers.append(examples.run("rpc-tut6/rpc_client.py")),
        until="fib(30)",
    )
    assert "Awaiting RPC requests" in output
    assert answers == [" [x] Requesting fib(30)\n [.] Got 832040\n"]
    examples.delete("rpc_queue")


def test_the_task_queue(examples: Examples) -> None:
    output = examples.run_consumer(
        "-m",
        "simple_task_queue.worker",
        queue="hipri",
        act=lambda: examples.run("-m", "simple_task_queue.client"),
        until="Hello Kombu",
    )
    assert "Got task: hello_task('Kombu')" in output
    examples.delete("hipri", "midpri", "lopri")


def test_greenlets_of_eventlet_share_a_connection(examples: Examples) -> None:
    if find_spec("eventlet") is None:
        missing("the module eventlet")
    examples.run("simple_eventlet_send.py")
    output = examples.run("simple_eventlet_receive.py").splitlines()
    output = [line for line in output if "were not greened" not in line]  # eventlet's own lock
    assert sorted(output) == [f"{{'hello': 'world{number}'}}" for number in range(10)]
    examples.delete("kombu_demo")
