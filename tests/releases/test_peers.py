"""A client and a broker of different releases work together, or the error names the older side."""

import os
import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest

from minibroker.common.file_urls import file_url

from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT

pytestmark = pytest.mark.integration

WORKS = None
OLD_BROKER, OLD_CLIENT = "the broker runs an older release", "this client runs an older release"
SEE_THE_LOG = "the server's response is not the native protocol"
JOBS = "import minibroker_client as m\nwith m.JobClient('{%s}') as client: client.%s"
ASYNCIO = """import asyncio; from minibroker_client import aio
async def main(): await (await aio.connect('{native}')).close()
asyncio.run(main())
"""
ROUND_TRIP = """import minibroker_client as m
with m.Connection('{%s}') as connection, connection.SimpleQueue('bodies') as queue:
    for body in b'small', bytes(range(256)) * 9000:
        queue.put(body)
        assert (message := queue.get(timeout=10)).body == body
        message.ack()
"""
WORKER = """import minibroker_client as m
worker, calls = m.Worker('{%s}'), []
@worker.handler('work', retries=1, backoff=0.01, %s)
def handle(body):
    calls.append(body)
    assert len(calls) > 1
    worker.stop()
with m.JobClient('{amqp}') as client: client.send('work', 1, delay=0.01)
worker.run()
"""
KOMBU = "import kombu, minibroker.kombu; kombu.Connection('minibroker+{data}').connect()"
CASES = [
    # the client, then its outcome with the released broker, and the released client's outcome
    (ROUND_TRIP % "amqp", WORKS, WORKS),
    (WORKER % ("amqp", ""), WORKS, WORKS),
    (WORKER % ("amqp", "keep=60"), OLD_BROKER, OLD_CLIENT),
    (JOBS % ("amqp", "send('jobs', 1)"), WORKS, WORKS),
    (JOBS % ("amqp", "send('jobs', 1, message_id='a', unique='waiting')"), OLD_BROKER, OLD_CLIENT),
    (JOBS % ("amqp", "job_counts('jobs')"), OLD_BROKER, OLD_CLIENT),
    (JOBS % ("amqp", "cancel('jobs', 'id')"), OLD_BROKER, OLD_CLIENT),
    (ROUND_TRIP % "native", OLD_BROKER, SEE_THE_LOG),
    (ASYNCIO, OLD_BROKER, SEE_THE_LOG),
    (WORKER % ("native", ""), OLD_BROKER, SEE_THE_LOG),
    (JOBS % ("native", "send('jobs', 1)"), OLD_BROKER, SEE_THE_LOG),
    (JOBS.replace("{%s}", "{data}?shared=true") % "send('jobs', 1)", OLD_BROKER, OLD_CLIENT),
    (KOMBU, OLD_BROKER, OLD_CLIENT),
    ("minibroker status --url {http}", WORKS, WORKS),
    ("minibroker publish jobs 1 --url {http}", WORKS, WORKS),
    ("minibroker tail --url {http} --json --no-follow", OLD_BROKER, OLD_CLIENT),
    ("minibroker peek jobs --query 1 --url {http}", OLD_BROKER, OLD_CLIENT),
    ("minibroker jobs jobs --url {http}", OLD_BROKER, OLD_CLIENT),
    ("minibroker queues --url {data}", OLD_BROKER, OLD_CLIENT),
    ("minibroker queues", OLD_BROKER, OLD_CLIENT),
    ("minibroker backup {data} copy", WORKS, WORKS),
]


def run(variables, directory, program):
    """Run a command or Python code, and return its exit status and output."""
    words = ["-m", *program.split()] if program.startswith("minibroker ") else ["-c", program]
    done = subprocess.run(
        [sys.executable, "-P", *words], cwd=directory, env=variables, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    return done.returncode, done.stdout


@contextmanager
def project_broker(start, stop):
    """Run a project's broker, which is a server too and shares its directory. Yield its URLs."""
    try:
        status, output = start("minibroker up -d --port 0 --metrics none")
        assert status == 0, output
        lines = dict(each.split(" ", 1) for each in output.splitlines())
        yield {
            "amqp": lines["ready"],
            "native": lines["ready"].replace("amqp", "minibroker"),
            "http": lines["management"],
            "data": file_url(lines["data"]),
        }
    finally:
        status, output = stop("minibroker down -v")
    assert (status, "has stopped" in output) == (0, True)


@pytest.fixture
def shells(released, tmp_path):
    """Return the functions that run a program with the released code, and with today's."""
    (project := tmp_path / "shop").mkdir()
    home = dict.fromkeys(["XDG_DATA_HOME", "LOCALAPPDATA"], os.fspath(tmp_path / "home"))
    return [partial(run, environment() | home | each, project) for each in (released, {})]


def check(client, urls, program, error):
    status, output = client(program.format(**urls))
    assert status == 0 if error is WORKS else status != 0 and error in output, (program, output)


def test_current_clients_with_a_released_broker(shells):
    old, new = shells
    with project_broker(start=old, stop=new) as urls:
        for program, error, _ in CASES:
            check(new, urls, program, error)


def test_released_clients_with_a_current_broker(shells):
    old, new = shells
    with project_broker(start=new, stop=old) as urls:
        for program, _, error in CASES:
            check(old, urls, program, error)
        assert OLD_CLIENT in new("minibroker logs")[1]


def test_the_advised_restart_upgrades_a_released_broker(shells):
    old, new = shells
    with project_broker(start=old, stop=new):
        assert "To upgrade it, run `minibroker restart`" in new("minibroker up -d")[1]
        for program in "minibroker restart", "minibroker queues":
            check(new, {}, program, WORKS)
