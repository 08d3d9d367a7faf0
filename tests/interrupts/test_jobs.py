"""An interrupt leaves a job sent once or not at all, and a job client or worker usable."""

import gc
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from functools import partial

import pytest

from minibroker import Broker, shared
from minibroker.common.stop_flag import StopFlag
from minibroker.common.threads import submit
from minibroker_client import JobClient, Worker

from ..support.platforms import requires
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT, wait_until
from .sweep import sweep

# An interrupt can orphan a new coroutine or event loop before any variable refers to it.
pytestmark = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited",
    "ignore::ResourceWarning",
)
THREADS = (
    "minibroker-rpc",
    "minibroker-connect",
    "minibroker-close",
    "minibroker-setup",
    "minibroker-worker",
)


@pytest.fixture(params=["memory", "file", "server"])
def kind(request):
    return request.param


@contextmanager
def new_broker(kind, path):
    """Yield the URL of an empty broker, and check afterwards that its clients have left."""
    if kind == "file":
        shutil.rmtree(path, ignore_errors=True)
        yield path.as_uri()
        Broker(data=path).close()
    else:
        with Broker() as broker:
            yield broker if kind == "memory" else f"amqp://127.0.0.1:{broker.listen(port=0).port}"
            wait_until(lambda: not broker.connections())


def interrupt(run, call):
    """Run a call under the sweep, and release its frames as the end of an `except` block does."""
    run(call)
    if error := getattr(run, "error", None):
        error.__traceback__ = error.__context__ = None


def wait_for_threads():
    def have_ended():
        if any(each.name in THREADS for each in threading.enumerate()):
            gc.collect()
            return False
        return True

    wait_until(have_ended)


def bodies(client):
    return [each.body for each in client.jobs("a")]


CALLS = {
    "send": lambda client: client.send("a", "new"),
    "send_many": lambda client: client.send_many("a", ["new"]),
    "job_counts": lambda client: client.job_counts("a"),
    "jobs": bodies,
    "cancel": lambda client: client.cancel("a", "0"),
}


def send_three(client):
    for number in range(3):
        client.send("a", number, message_id=str(number))


def send_from_another_thread(client):
    """Send from a thread that cannot take a lock which the interrupt has leaked."""
    sending = submit("next", partial(client.send, "a", "next", timeout=TIMEOUT))
    sending.result(TIMEOUT)


@pytest.mark.parametrize("name", ["first send", *CALLS])
def test_call_happens_once_or_not_at_all(name, kind, tmp_path, limit):
    def trial(run):
        with new_broker(kind, tmp_path) as url:
            with closing(JobClient(url)) as client:
                if name in CALLS:
                    send_three(client)
                interrupt(run, partial(CALLS[name.removeprefix("first ")], client))
                send_from_another_thread(client)
                # A job that was already on its way may arrive after the next one.
                found = sorted(bodies(client), key=str)
            wait_for_threads()
        return found

    sweep(trial, limit, within="minibroker")


FIRST_CALLS = """
import sys, threading
from minibroker_client import JobClient, Worker
def report(event, arguments):
    if event == "import" and threading.current_thread() is threading.main_thread():
        print(arguments[0])
sys.addaudithook(report)
with JobClient(sys.argv[1]) as client:
    client.send("a", {"id": 1})
    worker = Worker(sys.argv[1])
    worker.handler("a")(str)
    with worker:
        client.call("a", {"id": 2})
"""


@pytest.mark.integration
def test_first_calls_import_nothing_where_an_interrupt_could_leak_the_import_lock(tmp_path):
    with new_broker("server", tmp_path) as url:
        command = [sys.executable, "-c", FIRST_CALLS, url]
        assert not subprocess.check_output(command, env=environment(), timeout=TIMEOUT)


def test_send_to_a_shared_directory_happens_once_or_not_at_all(short_tmp_path, limit):
    url = f"{short_tmp_path.as_uri()}?shared=true"

    def trial(run):
        with JobClient(url) as client:
            send_three(client)
            interrupt(run, partial(client.send, "a", "new"))
            send_from_another_thread(client)
            jobs = list(client.jobs("a"))
            for each in jobs:
                client.cancel("a", each.message_id)
        return sorted((each.body for each in jobs), key=str)

    with JobClient(url) as keeper:
        keeper.job_counts("a")
        sweep(trial, limit, within="minibroker")
    shared.take_over(short_tmp_path).release()


def test_interrupted_send_leaves_no_lock_held(short_tmp_path):
    def trial(run):
        interrupt(run, partial(client.send, "a", "new"))
        send_from_another_thread(client)

    with Broker(data=short_tmp_path) as broker:
        broker.share()
        with JobClient(f"file:{short_tmp_path}?shared=true") as client:
            send_three(client)
            sweep(trial, within="minibroker_client.network.reader_lock")


def test_interrupts_use_up_no_channel(tmp_path, limit):
    with JobClient(tmp_path.as_uri()) as client:
        send_three(client)
        turns = client._connections()[1]._sends._turns

        def trial(run):
            run(partial(client.send, "a", "new"))
            return turns.qsize()

        sweep(trial, limit, within="minibroker_client.workers.client.connections.caller")


def test_interrupted_call_runs_at_most_once(kind, tmp_path, limit):
    def trial(run):
        handled = []
        with new_broker(kind, tmp_path) as url:
            worker = Worker(url)
            worker.handler("a")(lambda body: handled.append(body) or body)
            with worker, JobClient(url) as client:
                client.call("a", "first")
                interrupt(run, partial(client.call, "a", "new"))
                assert client.call("a", "next") == "next"
        return sorted(handled)

    sweep(trial, limit, within="minibroker")


@pytest.mark.parametrize("then", ["close", "send"])
def test_client_can_be_closed_or_used_after_an_interrupted_close(then, kind, tmp_path, limit):
    def trial(run):
        with new_broker(kind, tmp_path) as url, JobClient(url) as client:
            send_three(client)
            interrupt(run, client.close)
            if then == "send":
                client.send("a", "next")
                assert bodies(client)[-1] == "next"
                client.close()
                wait_for_threads()
        wait_for_threads()

    sweep(trial, limit, within="minibroker")


@pytest.mark.parametrize("name", ["start", "stop"])
def test_worker_is_either_consuming_or_stopped_and_can_start_again(name, kind, tmp_path, limit):
    def trial(run):
        with new_broker(kind, tmp_path) as url:
            worker = Worker(url)
            worker.handler("a")(str)
            if name == "stop":
                worker.start()
            interrupt(run, getattr(worker, name))
            wait_until(lambda: worker.healthy or not worker.running)
            worker.stop()
            assert not worker.running
            with worker, JobClient(url) as client:
                return client.call("a", 7, timeout=TIMEOUT)

    sweep(trial, limit, within="minibroker")


def is_waiting(thread):
    frame = sys._current_frames()[thread]
    return frame.f_code is StopFlag.wait.__code__ and frame.f_locals.get("left") is not None


@requires("pthread_kill")
@pytest.mark.integration
def test_time_limit_ends_a_running_worker(broker):
    def expire(*_):
        raise TimeoutError("time limit")

    worker, main = Worker(broker), threading.get_ident()

    @worker.handler("a")
    def handle(_):
        wait_until(lambda: is_waiting(main))
        signal.pthread_kill(main, signal.SIGUSR1)

    with JobClient(broker) as client:
        client.send("a", 7)
    previous = signal.signal(signal.SIGUSR1, expire)
    try:
        with pytest.raises(TimeoutError, match="time limit"):
            worker.run()
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert not worker.running
