"""The sequence of SIGTERM, a grace period and SIGKILL."""

from __future__ import annotations

import subprocess
from contextlib import contextmanager
from signal import SIGTERM

import pytest

from minibroker.processes.stopping import stop_child, stop_processes

from ..support.platforms import requires
from ..support.waiting import TIMEOUT

pytestmark = [pytest.mark.integration, requires("sessions")]
KILLED = -9
CLEANS_UP = "trap 'sleep 0.05; exit 3' TERM; echo; while :; do sleep 0.01; done"
IGNORES = "trap '' TERM; echo; exec sleep 1000"
EXITS = "echo; exec sleep 1000"


@contextmanager
def started(script):
    with subprocess.Popen(script, shell=True, stdout=subprocess.PIPE) as child:
        try:
            child.stdout.readline()
            yield child
        finally:
            child.kill()


@pytest.mark.parametrize(
    ("script", "timeout", "status"),
    [
        (EXITS, TIMEOUT, -SIGTERM),
        (CLEANS_UP, TIMEOUT, 3),
        (IGNORES, 0.05, KILLED),
        (EXITS, 0, KILLED),
    ],
    ids=["exits", "cleans up", "ignores", "no grace period"],
)
def test_only_a_process_that_outlasts_the_grace_period_is_killed(script, timeout, status):
    with started(script) as child:
        stop_child(child, timeout)
        assert child.returncode == status


@pytest.mark.parametrize(
    ("terminates_new", "timeout", "status"), [(True, TIMEOUT, -SIGTERM), (False, 0.05, KILLED)]
)
def test_a_process_that_appears_later_gets_sigterm_only_on_request(terminates_new, timeout, status):
    with started(EXITS) as child:
        first = [set()]

        def running():
            return first.pop() if first else {child.pid} if child.poll() is None else set()

        stop_processes(running, timeout, terminates_new=terminates_new)
        assert child.returncode == status


def test_an_interrupted_wait_still_kills():
    with started(IGNORES) as child:
        interruptions = [KeyboardInterrupt]

        def running():
            if interruptions:
                raise interruptions.pop()
            return {child.pid} if child.poll() is None else set()

        with pytest.raises(KeyboardInterrupt):
            stop_processes(running, TIMEOUT)
        assert child.returncode == KILLED
