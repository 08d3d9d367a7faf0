"""A job or message that a program sends while it exits arrives."""

import subprocess
import sys

import pytest

from minibroker import Broker, shared
from minibroker_client import JobClient

from ...support.servers.serve import environment
from ...support.waiting import TIMEOUT

pytestmark = pytest.mark.integration

SENDERS = {
    "JobClient": """
def connect():
    from minibroker_client import JobClient
    client = JobClient(sys.argv[1])
    return lambda body: (client.send("usage", body), client.job_counts("usage"))
""",
    "Producer": """
def connect():
    from minibroker_client import Connection, Queue
    producer, queues = Connection(sys.argv[1]).Producer(), [Queue("usage")]
    return lambda body: producer.publish(body, routing_key="usage", declare=queues)
""",
}
PROGRAM = """
import atexit, functools, logging, multiprocessing.util, sys, threading
{}
connect = functools.cache(connect)

def send(body):
    connect()(body)

class Handler(logging.Handler):
    def emit(self, record):
        send(record.getMessage())
    def flush(self):
        send("flush")
    def close(self):
        send("close")

logging.basicConfig(level="DEBUG", handlers=[Handler()])
atexit.register(send, "early")
atexit.register(logging.info, "logged")
if sys.argv[2] == "used":
    for _ in range(3):  # the later ones bypass the event loop
        send("started")
if sys.argv[2] == "imported":
    from minibroker_client import Connection, JobClient
atexit.register(send, "late")
threading.Thread(target=lambda: (threading.main_thread().join(), send("thread"))).start()
"""


def run(program, *arguments):
    command = [sys.executable, "-c", program, *arguments]
    options = {"capture_output": True, "text": True, "timeout": 3 * TIMEOUT}
    done = subprocess.run(command, env=environment(), check=True, **options)
    return done.stdout + done.stderr


def stored(url):
    with JobClient(url) as client:
        return [each.body for each in client.jobs("usage")]


@pytest.fixture(params=["file", "shared", "server"])
def url(request, short_tmp_path):
    if request.param == "server":
        with Broker() as broker:
            yield f"amqp://localhost:{broker.listen(port=0).port}"  # a name requires a lookup
    elif request.param == "shared":
        yield f"{short_tmp_path.as_uri()}?shared=true"
        shared.take_over(short_tmp_path).release()
    else:
        yield short_tmp_path.as_uri()


@pytest.mark.sample(5)
@pytest.mark.parametrize("sender", SENDERS)
@pytest.mark.parametrize("before", ["used", "unused", "imported"])
def test_sends_from_exit_functions_logging_handlers_and_threads_arrive(url, sender, before):
    assert run(PROGRAM.format(SENDERS[sender]), url, before) == ""
    started = ["started"] * 3 * (before == "used")
    assert stored(url) == [*started, "thread", "late", "logged", "early", "flush", "close"]


LOCKED = """
import atexit, sys
def check():
    from minibroker.errors import LogLocked
    try:
        Broker(data=sys.argv[1])
    except LogLocked:
        channel.declare_queue("late", durable=True)
atexit.register(check)
import multiprocessing.util
from minibroker import Broker
channel = Broker(data=sys.argv[1]).connect().channel()
"""


def test_data_directory_stays_locked_until_the_last_exit_function_has_run(tmp_path):
    assert run(LOCKED, str(tmp_path)) == ""
    with Broker(data=tmp_path) as broker:
        assert "late" in broker.vhosts["/"].queues


TOO_LATE = """
import os, sys
from minibroker_client import JobClient
class Reporter:
    def __del__(self, write=os.write):
        try:
            self.client.send("usage", "lost")
        except RuntimeError as error:
            write(1, str(error).encode())
        self.client.close()
reporter = Reporter()
reporter.client = JobClient(sys.argv[1])
reporter.client.send("usage", "started")
"""


def test_send_after_the_exit_functions_raises_instead_of_hanging(tmp_path):
    assert "from an `atexit` function" in run(TOO_LATE, tmp_path.as_uri())
    assert stored(tmp_path.as_uri()) == ["started"]


TEMPORARY = """
import pathlib, tempfile
from minibroker_client import JobClient
directory = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
client = JobClient(pathlib.Path(directory.name).as_uri())
client.send("usage", "started")
"""


def test_exit_is_quiet_if_an_exit_function_deletes_the_directory():
    assert run(TEMPORARY) == ""
