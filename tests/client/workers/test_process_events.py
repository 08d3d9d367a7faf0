"""Both clients and both workers through the events of a process, on each kind of broker.

A deploy concerns the broker's process, and is in `tests/shared/test_deploys.py`.
"""

import asyncio
import itertools
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker_client import Connection, JobClient, Worker
from minibroker_client.exceptions import ConnectionLost
from minibroker_client.workers.worker import blocking

from ...shared.processes import ENVIRONMENT
from ...support.platforms import requires
from ...support.proxy import Proxy
from ...support.waiting import TIMEOUT, wait_until
from .flavours import take_all

pytestmark = pytest.mark.integration
PROGRAM = Path(__file__).with_name("process_events.py")
each_flavour = pytest.mark.parametrize("name", ["blocking", "asyncio"])
each_role = pytest.mark.parametrize("role", ["client", "worker"])


class Place(ExitStack):
    """A data directory at `url`, with the broker that serves it unless the kind is "file"."""

    def __init__(self, kind, data):
        super().__init__()
        self.data, self.broker = data, None
        self.query = "?shared=true" if kind == "shared" else ""
        self.url = data.as_uri() + self.query
        if kind != "file":
            self.broker = self.enter_context(Broker(data=data, fsync="never"))
        if kind == "shared":
            self.broker.share()
        elif kind == "server":
            self.url = self.broker.listen("127.0.0.1").url

    def wait_until_unused(self):
        if self.broker is None:
            wait_until(self._can_be_opened)
        else:
            wait_until(lambda: not self.broker.connections())

    def _can_be_opened(self):
        with suppress(Exception), Broker(data=self.data):
            return True
        return False


@pytest.fixture(params=["file", "shared", "server"])
def place(request, tmp_path):
    with Place(request.param, tmp_path / "data") as place:
        yield place


on_directories = pytest.mark.parametrize("place", ["file", "shared"], indirect=True)


@contextmanager
def running(place, *arguments):
    """Run the program. Its forked child exits at the end of the block."""
    with subprocess.Popen(
        [sys.executable, "-P", PROGRAM, *arguments, place.url], env=ENVIRONMENT, text=True,
        cwd=place.data.parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
    ) as process:  # fmt: skip
        try:
            assert process.wait(TIMEOUT) == 0
            yield process.stdout
        finally:
            process.kill()


def payloads(url):
    return [each.payload for each in take_all(url, "jobs")]


# -- fork


@requires("fork")
@pytest.mark.sample(4)
@each_flavour
@each_role
def test_connection_ends_with_the_parent_and_not_with_a_forked_child(place, name, role):
    with running(place, "fork", name, role) as output:
        assert output.readline() == "forked\n"
        place.wait_until_unused()
        assert payloads(place.url) == ["held"]


# -- chdir


@pytest.fixture
def leave(place, monkeypatch):
    """Enter the data directory's parent, and return a function that changes to an empty one."""
    (elsewhere := place.data.with_name("elsewhere")).mkdir()
    monkeypatch.chdir(place.data.parent)
    return lambda: monkeypatch.chdir(elsewhere)


@on_directories
@pytest.mark.parametrize("start", ["with", "send", "job_counts"])
def test_clients_relative_url_keeps_its_directory(place, flavour, leave, start):
    worker = Worker(place.url)
    worker.handler("double")(lambda number: 2 * number)
    client = flavour.rpc(f"file:data{place.query}")
    with worker:
        if start == "with":
            getattr(client, "__aenter__" if flavour.is_async else "__enter__")()
        else:
            client.send("other", 0) if start == "send" else client.job_counts("double")
        leave()
        client.send("jobs", 1)
        assert client.job_counts("jobs")["ready"] == 1
        assert client.call("double", 21, timeout=TIMEOUT) == 42
    assert not Path("data").exists()


@on_directories
def test_workers_relative_url_keeps_its_directory(place, flavour, leave):
    worker = flavour.worker(f"file:data{place.query}")
    worker.handler("double")(lambda number: 2 * number)
    with JobClient(place.url) as client:
        worker.start()
        leave()
        for connection in place.broker.connections() if place.broker else ():
            place.broker.close_connection(connection.name)
        assert client.call("double", 21, timeout=TIMEOUT) == 42
        worker.stop()
    assert not Path("data").exists()


@pytest.mark.parametrize("place", ["file"], indirect=True)
@pytest.mark.parametrize("change", ["closed", "unused", "replaced"])
def test_relative_url_is_resolved_again_for_a_new_use(place, flavour, leave, change):
    client = flavour.rpc("file:old" if change == "replaced" else "file:data")
    if change == "closed":
        client.send("jobs", 1)
        client.close()
    elif change == "replaced":
        getattr(client, "__aenter__" if flavour.is_async else "__enter__")()
        (client.target if flavour.is_async else client).url = "file:data"
    leave()
    client.send("jobs", 2)
    assert payloads("file:data") == [2]


@pytest.mark.parametrize("name", ["a b", "ü", "100%41", "a;b", "a#b", "a&b=c"])
def test_relative_url_works_below_any_directory_name(tmp_path, monkeypatch, name):
    (folder := tmp_path / name).mkdir()
    monkeypatch.chdir(folder)
    with JobClient("file:my%20data?fsync=never&disk_limit=64MiB") as client:
        monkeypatch.chdir(tmp_path)
        client.send("jobs", 1)
    assert payloads((folder / "my data").as_uri()) == [1]


# -- signals


@requires("SIGUSR1")
@pytest.mark.sample(2)
@each_flavour
@each_role
def test_close_returns_in_a_signal_handler(place, name, role):
    with running(place, "close_on_signal", name, role) as output:
        expected = ["interrupted", "running"] if role == "client" else ["stopped"]
        assert output.read().split() == expected


def interrupted(call, handler, point):
    """Run `handler` at one point where a signal handler may run. Return whether it was reached."""
    points = itertools.count()

    def profile(_frame, event, _argument):
        if event in {"call", "c_return"} and next(points) == point:
            handler()

    sys.setprofile(profile)
    try:
        with suppress(ConnectionLost):
            call()
    finally:
        sys.setprofile(None)
    return next(points) > point


CLIENT_CALLS = {
    "send": lambda client: client.send("jobs", 1, timeout=None),
    "job_counts": lambda client: client.job_counts("jobs", timeout=None),
    "close": lambda client: client.close(),
}


@pytest.mark.sample("shared-send")
@pytest.mark.parametrize("call", CLIENT_CALLS)
def test_close_returns_wherever_it_interrupts_the_client(place, call, pool):
    def run(point):
        with JobClient(place.url) as client:
            for _ in range(2):
                client.send("jobs", 0)
            return interrupted(lambda: CLIENT_CALLS[call](client), client.close, point)

    with Connection(place.url + ("" if place.broker else "?fsync=never")) as keeping_open:
        keeping_open.connect()
        assert any(not pool.submit(run, each).result(TIMEOUT) for each in itertools.count())
    place.wait_until_unused()


@pytest.mark.sample("file-stop")
@pytest.mark.parametrize("call", ["start", "stop"])
def test_stop_returns_wherever_it_interrupts_the_worker(place, call, pool, monkeypatch):
    monkeypatch.setattr(blocking, "GRACE", 0.01)

    def run(point):
        worker = Worker(place.url)
        worker.handler("jobs")(print)
        if call == "stop":
            worker.start()
        is_reached = interrupted(getattr(worker, call), worker.stop, point)
        worker.stop()
        return is_reached

    with Connection(place.url) as keeping_open:
        keeping_open.connect()
        assert any(not pool.submit(run, each).result(TIMEOUT) for each in itertools.count())
    place.wait_until_unused()


@each_role
def test_close_returns_while_its_thread_holds_the_brokers_lock(tmp_path, role, pool):
    def close_in_a_call(close):
        with broker._model.lock:
            close()

    with Broker(data=tmp_path) as broker:
        client, worker = JobClient(broker), Worker(broker, stop_timeout=2 * TIMEOUT)
        worker.handler("jobs")(print)
        worker.start() if role == "worker" else [client.send("jobs", each) for each in range(3)]
        close = worker.stop if role == "worker" else client.close
        pool.submit(close_in_a_call, close).result(TIMEOUT)
        wait_until(lambda: not broker.connections())


# -- stopping with Django


@pytest.mark.sample(2)
@each_flavour
def test_stopped_worker_has_closed_only_its_handlers_django_connections(place, name):
    pytest.importorskip("django")
    with running(place, "stop_with_django", name, "worker") as output:
        assert output.read().splitlines() == ["open open", "closed open"] * 2


# -- a frozen server


@contextmanager
def two_servers(heartbeat):
    """Yield the first server's proxy, both brokers and their URLs. No login ever times out."""
    with Broker() as first, Broker() as second, Proxy(first.listen(port=0).port) as proxy:
        frozen = f"{proxy.url('minibroker')}?heartbeat={heartbeat}&connect_timeout={10 * TIMEOUT}"
        yield proxy, first, second, [frozen, second.listen(port=0).url]


def send_with_deadline(flavour, client, seconds):
    """Return whether a send ends before its caller abandons it."""

    async def send():
        async with asyncio.timeout(seconds):
            await client.target.send("jobs", 1, timeout=None)

    with suppress(TimeoutError):
        flavour._loop.call(send()) if flavour.is_async else client.send("jobs", 1, timeout=None)
        return True
    return False


@pytest.mark.sample(1)
@each_role
def test_frozen_server_is_left_after_missed_heartbeats(flavour, role):
    with two_servers(heartbeat=1) as (proxy, _, second, urls):
        if role == "worker":
            (subject := flavour.worker(urls)).handler("jobs")(print)
            subject.start()
        else:
            (subject := flavour.rpc(urls)).send("jobs", 0)
        proxy.discarding = True
        if role == "client":
            wait_until(lambda: send_with_deadline(flavour, subject, 0.02))
        wait_until(lambda: "jobs" in second.vhosts["/"].queues)
        subject.stop() if role == "worker" else subject.close()


@pytest.mark.parametrize("flavour", ["asyncio"], indirect=True)
@pytest.mark.parametrize("is_connected", [False, True])
def test_cancelled_send_neither_drops_nor_skips_a_server(flavour, is_connected):
    with two_servers(heartbeat=0) as (proxy, first, second, urls):
        client = flavour.rpc(urls)
        if is_connected:
            client.send("jobs", 0)
        assert not any(send_with_deadline(flavour, client, 0) for _ in range(10))
        client.send("jobs", 2)
        assert (proxy.accepted, len(second.connections())) == (1, 0)
        assert payloads(first)[-1] == 2
        client.close()


def test_first_server_is_preferred_again_after_a_connection_reset(flavour):
    with two_servers(heartbeat=0) as (proxy, first, _, urls):
        client = flavour.rpc(urls)
        client.send("jobs", 0)
        proxy.cut()
        client.send("jobs", 1)
        assert payloads(first) == [0, 1]
        client.close()
