"""Starting and stopping the broker process, and the errors that reach the caller."""

import asyncio
import itertools
import os
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import PIPE

import pytest

from minibroker import Broker, shared
from minibroker.errors import LogError, LogLocked
from minibroker.shared import connecting, launching
from minibroker_client import Connection, aio
from minibroker_client.exceptions import OperationalError

from ..support.waiting import TIMEOUT, wait_until
from .processes import (
    broker_pid,
    corrupt,
    each_socket,
    is_locked,
    is_running,
    kill_broker,
    posix_only,
    run,
    shared_files,
    start,
)

pytestmark = pytest.mark.integration


def connect(directory):
    return shared.connect(directory, timeout=TIMEOUT)


@each_socket
def test_the_broker_exits_after_its_last_client_and_leaves_no_socket(directory):
    with connect(directory):
        pid = broker_pid(directory)
        assert pid != os.getpid()
    wait_until(lambda: not is_running(pid))
    assert shared_files(directory) == ["shared.lock"]
    assert not is_locked(directory)


def test_clients_that_start_at_once_get_the_same_broker(directory, url):
    def put(number):
        connection = Connection(url, connect_timeout=TIMEOUT)
        connection.SimpleQueue("jobs").put(number, delivery_mode=1)
        return connection

    with ThreadPoolExecutor(4) as pool:
        connections = list(pool.map(put, range(4)))
    assert connections[0].SimpleQueue("jobs").qsize() == 4
    for each in connections:
        each.close()


async def _connect_async(url):
    await (await aio.connect(url)).close()


@pytest.mark.parametrize("call", ["connect", "first use", "asyncio"])
def test_the_broker_may_start_more_slowly_than_the_connect_timeout(url, monkeypatch, call):
    seconds = itertools.count(step=6)  # each reading of the clock takes longer than the timeout
    monkeypatch.setattr(connecting, "monotonic", lambda: min(next(seconds), 30))
    with Connection(url) as connection:
        connection.monotonic = connecting.monotonic
        if call == "asyncio":
            asyncio.run(_connect_async(url))
        elif call == "connect":
            connection.connect()
        else:
            connection.SimpleQueue("jobs").put(1)


def test_the_timeout_of_a_call_also_limits_the_start_of_the_broker(url, monkeypatch):
    monkeypatch.setattr(connecting, "is_served", lambda _: True)  # it never accepts a client
    with Connection(url) as connection, pytest.raises(OperationalError, match="did not start"):
        connection.ensure_connection(timeout=0.05)


def test_a_process_that_lost_the_race_does_not_open_the_directory_later(directory, monkeypatch):
    launches = []

    def launch_too_late(*arguments):
        winner.share()
        launches.append(launching.Launch(*arguments))
        return launches[-1]

    monkeypatch.setattr(connecting, "Launch", launch_too_late)
    with Broker(data=directory) as winner:
        connect(directory).close()
    assert [each.wait(TIMEOUT) for each in launches] == [True]
    assert not is_locked(directory)


@each_socket
def test_a_killed_broker_is_replaced_despite_its_stale_address(directory):
    with connect(directory):
        killed = kill_broker(directory)
        assert len(shared_files(directory)) == 2
    with connect(directory):
        assert broker_pid(directory) != killed


def test_the_broker_outlives_the_process_that_started_it(directory, url):
    starter = "import sys, minibroker.shared as s; sock = s.connect(sys.argv[1], timeout=60)"
    user = f"{starter}; print(flush=True); sys.stdin.read()"
    with start(user, directory, stdin=PIPE) as process:
        process.stdout.readline()
        with Connection(url) as connection:
            pid, queue = broker_pid(directory), connection.SimpleQueue("jobs")
            queue.put("transient", delivery_mode=1)
            assert process.communicate(timeout=TIMEOUT)[0] == ""  # the broker holds no pipe
            assert queue.get_nowait().payload == "transient"
            assert broker_pid(directory) == pid


@posix_only
def test_the_broker_is_not_a_child_of_its_client(directory):
    code = """import os, sys, minibroker.shared
with minibroker.shared.connect(sys.argv[1], timeout=60):
    try:
        while os.wait(): pass
    except ChildProcessError:
        print("no children")"""
    assert run("-c", code, directory) == "no children\n"


@posix_only
def test_sigterm_closes_the_broker_cleanly(directory):
    with connect(directory):
        pid = broker_pid(directory)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not is_running(pid))
    assert shared_files(directory) == ["shared.lock"]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_the_broker_does_not_inherit_the_settings_of_its_client(directory):
    code = """import os, resource, signal, sys, minibroker.shared
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
signal.signal(signal.SIGHUP, signal.SIG_IGN)
os.umask(0o077)
for limit in (resource.RLIMIT_FSIZE, resource.RLIMIT_CPU):
    resource.setrlimit(limit, (987654, resource.getrlimit(limit)[1]))
resource.setrlimit(resource.RLIMIT_DATA, (1 << 40, 1 << 40))
with minibroker.shared.connect(sys.argv[1], timeout=60):
    print(flush=True); sys.stdin.read()"""
    with start(code, directory, stdin=PIPE) as client:
        client.stdout.readline()
        process = Path(f"/proc/{broker_pid(directory)}")
        status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
        assert int(status["SigBlk"], 16) == 0
        assert not int(status["SigIgn"], 16) & 1 << signal.SIGHUP - 1
        assert int(status["Umask"], 8) == 0o022
        assert "987654" not in (process / "limits").read_text()
        assert "RLIMIT_DATA" in (directory / "shared.log").read_text()


def test_modules_of_the_application_do_not_shadow_those_of_the_broker(
    directory, tmp_path, monkeypatch
):
    for name in ("json", "queue", "secrets", "sortedcontainers", "uvloop", "minibroker"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('shadowed')")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    connect(directory).close()


@posix_only
def test_a_client_waits_until_the_broker_has_restored_its_files(directory, monkeypatch):
    monkeypatch.setattr(connecting, "EXCLUSIVE_WAIT", TIMEOUT)
    with connect(directory):
        pid = broker_pid(directory)
        for name in shared_files(directory):
            (directory / name).unlink()
        connect(directory).close()
        assert broker_pid(directory) == pid


def test_an_exclusive_open_stops_an_idle_broker(directory, url):
    with Connection(url, connect_timeout=TIMEOUT) as connection:
        connection.SimpleQueue("jobs").put(1)
    with Connection(url.partition("?")[0]) as connection:
        assert connection.SimpleQueue("jobs").qsize() == 1


def test_the_lock_error_names_the_shared_option(directory, url):
    with connect(directory):
        assert not shared.stop_if_idle(directory)
        with pytest.raises(OperationalError, match=r"process \d+.*\?shared=true"):
            Connection(url.partition("?")[0]).connect()
        with pytest.raises(LogLocked, match=r"process \d+.*\?shared=true"):
            Broker(data=directory)


def test_a_directory_that_is_not_shared_is_reported(directory, url, monkeypatch):
    monkeypatch.setattr(connecting, "EXCLUSIVE_WAIT", 0)
    expected = rf"open in process {os.getpid()}, which does not share it"
    with Broker(data=directory), pytest.raises(OperationalError, match=expected):
        Connection(url, connect_timeout=TIMEOUT).connect()


@pytest.mark.parametrize("is_shared", [False, True])
def test_the_corruption_error_names_the_file_and_the_command(directory, url, is_shared):
    exclusive = url.partition("?")[0]
    with Connection(exclusive, transport_options={"confirm_publish": True}) as connection:
        for _ in range(2):
            connection.SimpleQueue("jobs").put(bytes(1000))
    expected = rf"data directory is corrupt \({corrupt(directory)}.*`minibroker log check`"
    with pytest.raises(OperationalError, match=expected):
        Connection(url if is_shared else exclusive, connect_timeout=TIMEOUT).connect()


def test_a_corrupt_directory_is_reported_after_a_reconnect_too(directory, url):
    with Connection(url, connect_timeout=TIMEOUT) as connection:
        queue = connection.SimpleQueue("jobs")
        connection.default_channel.confirm_select()
        for _ in range(2):
            queue.put(bytes(1000))
        kill_broker(directory)
        with pytest.raises(OperationalError, match=corrupt(directory)):
            queue.put(2)


@pytest.mark.parametrize("option", ["fsync", "compress"])
def test_an_invalid_option_is_reported(url, option):
    with pytest.raises(ValueError, match=f"{option} must be"):
        Connection(url, connect_timeout=TIMEOUT, transport_options={option: "x"}).connect()


@pytest.mark.parametrize(
    ("code", "cause"),
    [("import missing_module", "No module named"), ("raise SystemExit(3)", "exit status 3")],
)
@pytest.mark.parametrize("exits_first", [False, True], ids=["any time", "before its settings"])
def test_a_crash_during_the_start_is_reported(directory, monkeypatch, code, cause, exits_first):
    start_process = launching._start

    def start_and_wait(command):
        process = start_process(command)
        process.wait(TIMEOUT)
        return process

    monkeypatch.setattr(launching, "_start", start_and_wait if exits_first else start_process)
    monkeypatch.setattr(launching, "_BOOTSTRAP", code)
    with pytest.raises(LogError, match=f"failed to start: .*{cause}"):
        connect(directory)


def test_a_frozen_application_without_support_is_not_started_again(directory, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(LogError, match="freeze_support"):
        connect(directory)


def test_the_interpreter_is_found_inside_a_host_program(directory, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    with connect(directory):
        assert is_running(broker_pid(directory))


@posix_only
def test_a_broker_whose_directory_was_replaced_exits_without_touching_it(directory, url):
    with Connection(url, connect_timeout=TIMEOUT) as connection:
        connection.SimpleQueue("old").put(1)
        pid = broker_pid(directory)
        shutil.rmtree(directory)
        with Broker(data=directory):
            before = sorted(directory.iterdir())
            wait_until(lambda: not is_running(pid))
            assert sorted(directory.iterdir()) == before


def test_an_application_takes_over_from_the_broker_process(directory, url):
    with Connection(url, connect_timeout=TIMEOUT) as connection:
        queue = connection.SimpleQueue("jobs")
        queue.put(1)
        lock = shared.take_over(directory)
        with Broker(data=directory) as broker:
            broker.share(lock=lock)
            queue.put(2)
            assert len(broker.contents.peek("jobs").messages) == 2
        queue.put(3)
        assert [queue.get_nowait().payload for _ in range(3)] == [1, 2, 3]
