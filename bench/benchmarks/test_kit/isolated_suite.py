"""A suite of isolated tests that runs in a pytest subprocess and is identical for every broker.

Each test connects, declares a queue, publishes a message, then consumes and acks it.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["TESTS", "TEST_KIT_FIXTURE", "Suite", "management_api_fixture", "rabbitmqctl_fixture"]

WITH_PIKA = """
import pika
import pytest


@pytest.mark.parametrize("number", range(NUMBER))
def test_a_job_arrives(url, number):
    job = b"%d" % number
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.queue_declare("jobs")
        channel.basic_publish("", "jobs", job)
        for method, _, body in channel.consume("jobs"):
            assert body == job
            channel.basic_ack(method.delivery_tag)
            break
"""
WITH_PY_AMQP = """
from urllib.parse import urlsplit

import amqp
import pytest


@pytest.mark.parametrize("number", range(NUMBER))
def test_a_job_arrives(url, number):
    job, at = "%d" % number, urlsplit(url)
    vhost = at.path[1:].replace("%2F", "/") or "/"
    with amqp.Connection(f"{at.hostname}:{at.port}", "guest", "guest", virtual_host=vhost) as made:
        channel = made.channel()
        channel.queue_declare("jobs", auto_delete=False)
        channel.basic_publish(amqp.Message(job), routing_key="jobs")
        got = []
        channel.basic_consume("jobs", callback=got.append)
        while not got:
            made.drain_events(timeout=10)
        assert got[0].body == job
        channel.basic_ack(got[0].delivery_tag)
"""
WITH_OURS = """
import pytest

from minibroker_client import Queue

JOBS = Queue("jobs")


@pytest.mark.parametrize("number", range(NUMBER))
def test_a_job_arrives(broker_connection, number):
    got = []
    broker_connection.Producer().publish(number, routing_key="jobs", declare=[JOBS])
    with broker_connection.Consumer(JOBS, callbacks=[lambda *delivery: got.append(delivery)]):
        broker_connection.drain_events(timeout=10)
    ((body, message),) = got
    assert body == number
    message.ack()
"""
TESTS = {"pika": WITH_PIKA, "py-amqp": WITH_PY_AMQP, "minibroker_client": WITH_OURS}
"""The test sources by client library. Our client connects in process where possible."""
TIMER = """
import time
from pathlib import Path

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop():
    begun = time.perf_counter()
    result = yield
    Path("seconds").write_text(str(time.perf_counter() - begun))
    return result
"""
TEST_KIT_FIXTURE = """
@pytest.fixture
def url(broker_vhost):
    return broker_vhost.url
"""
"""A `url` fixture with one virtual host per test, from MiniBroker's plugin. The plugin also
provides `broker_connection` for our client, with one broker per test.
"""
AMQP_CONNECTION_FIXTURE = """
@pytest.fixture
def broker_connection(url):
    from minibroker_client import Connection

    with Connection(url) as made:
        yield made
"""


def management_api_fixture(api: int, amqp: int) -> str:
    """Return the source of a fixture that creates a virtual host per test through the HTTP API."""
    return f"""
from bench.peers.servers.virtual_hosts import VirtualHosts


@pytest.fixture(scope="session")
def vhosts():
    made = VirtualHosts({api}, {amqp})
    yield made
    made.close()


@pytest.fixture
def url(vhosts):
    with vhosts.fresh() as made:
        yield made
{AMQP_CONNECTION_FIXTURE}"""


def rabbitmqctl_fixture(command: str, environment: Mapping[str, str], amqp: int) -> str:
    """Return the source of a fixture that creates a virtual host per test with `rabbitmqctl`."""
    return f"""
import os
import subprocess
from itertools import count

numbers = count(1)


def ctl(*arguments):
    environment = {{**os.environ, **{dict(environment)!r}}}
    quiet = subprocess.DEVNULL
    subprocess.run([{command!r}, *arguments], env=environment, stdout=quiet, check=True)


@pytest.fixture
def url():
    name = f"told-{{next(numbers)}}"
    ctl("add_vhost", name)
    ctl("set_permissions", "-p", name, "guest", ".*", ".*", ".*")
    yield f"amqp://guest:guest@127.0.0.1:{amqp}/{{name}}"
    ctl("delete_vhost", name)
{AMQP_CONNECTION_FIXTURE}"""


class Suite:
    """One client's tests and a `url` fixture, in their own directory."""

    def __init__(self, directory: Path, fixture: str, client: str) -> None:
        self._directory = directory
        self._tests = TESTS[client]
        (directory / "conftest.py").write_text(TIMER + fixture, encoding="utf-8")

    def run(self, number: int) -> float:
        """Run `number` tests and return the seconds taken, excluding Python and pytest startup.

        Every suite runs with MiniBroker's plugin and no other. Raises `RuntimeError` if a test
        fails.
        """
        tests = f"NUMBER = {number}\n{self._tests}"
        (self._directory / "test_isolated.py").write_text(tests, encoding="utf-8")
        options = [
            "-q",
            "-W",
            "ignore",
            "-p",
            "no:cacheprovider",
            "-p",
            "minibroker.testing.plugin",
        ]
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *options, "--rootdir", ".", "."],
            cwd=self._directory,
            env={
                **os.environ,
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "PYTHONPATH": str(Path(__file__).resolve().parents[3]),
            },
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"the suite failed: {done.stdout[-2000:]}")
        return float((self._directory / "seconds").read_text(encoding="ascii"))
