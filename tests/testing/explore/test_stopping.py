"""A rerun kills its process instead of stopping it, but only if that leaves nothing behind."""

from __future__ import annotations

import sys

import pytest

from minibroker.processes.table import session_processes

from ...support.platforms import needs_socket_owners, requires

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.integration, needs_socket_owners, requires("POSIX shell")]

SERVICE = """
import os, pathlib, signal, sys, threading
from service import keep_consuming

def log(event):
    with open("events", "a") as file:
        print(event, file=file)

signal.signal(signal.SIGTERM, lambda *_: (log("stopped"), os.unlink("lock"), os._exit(0)))
pathlib.Path("lock").touch(exist_ok=sys.argv[1] == "takes over")
log(os.getpid())
handle = lambda _: open(os.environ["DONE"], "w").close()
keep_consuming(os.environ["AMQP_URL"], handle, "orders", threading.Event())
"""
TESTS = """
    import os

    @pytest.fixture
    def checks_lock():
        yield
        assert not os.path.exists("lock")

    @pytest.mark.parametrize("repeat", range({repeats}))
    @pytest.mark.broker_explore(exclude_faults={excluded})
    def test_it({fixture}broker, broker_process, put, tmp_path, repeat):
        broker_process({command}, env={{"DONE": str(tmp_path / "done")}}, consumes=["orders"])
        put(7)
        broker.settle(30)
        assert (tmp_path / "done").exists()
"""
ONE_CRASH = ["restart", "crash-[bi]*"]


@pytest.fixture
def explore_service(explore, pytester):
    """Return a function that explores. It also returns how each process ended: `s` or `k`."""

    def run(lock, excluded=ONE_CRASH, fixture="", repeats=1):
        command = [sys.executable, str(pytester.makepyfile(worker=SERVICE)), lock]
        result = explore(
            TESTS.format(command=command, excluded=excluded, fixture=fixture, repeats=repeats)
        )
        events = (pytester.path / "events").read_text().split()
        started = {int(each) for each in events if each.isdigit()}
        assert started.isdisjoint(each.pid for each in session_processes(None))
        return result, "".join("k" if it.isdigit() else "s" for it in events).replace("ks", "s")

    return run


def test_process_is_killed_once_it_has_recovered_from_a_crash(explore_service, pytester):
    result, ends = explore_service("takes over", repeats=2)
    result.assert_outcomes(passed=2)
    # Two runs without a fault, a lost ack, a crash with its second start, and the control.
    assert (ends[:6], ends[6:]) == ("ssskks", "skkkks")
    assert not (pytester.path / "lock").exists()


@pytest.mark.full
def test_process_that_is_never_crashed_is_always_stopped(explore_service):
    result, ends = explore_service("fails", excluded=["restart", "crash"])
    assert (result.ret, ends) == (0, "ssss")


@pytest.mark.full
def test_lock_that_outlasts_a_crash_does_not_spoil_the_earlier_points(explore_service):
    result, ends = explore_service("fails")
    result.stdout.fnmatch_lines(["1. no restart (orders)", "2 points explored*"])
    assert ends == "sssk"


@pytest.mark.full
def test_fixture_that_requires_the_graceful_stop_gets_it(explore_service):
    result, _ = explore_service("takes over", fixture="checks_lock, ")
    assert result.ret == 0
    result.stdout.fnmatch_lines(["2 points explored*no problem found*"])
