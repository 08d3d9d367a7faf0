"""Workers and RPC clients in a process that gevent or eventlet has patched."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from ...support.installed import missing
from ...support.servers.serve import environment

HERE = Path(__file__).parent


def run(program, library, *arguments):
    for name in (library, "django"):
        if find_spec(name) is None:
            missing(f"the module {name}")
    done = subprocess.run(
        [sys.executable, "-W", "ignore", HERE / program, library, *arguments],
        env=environment(), capture_output=True, text=True, timeout=100, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr[-4000:]


@pytest.mark.sample(1)
@pytest.mark.parametrize("order", ["early", "late"])
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_callers_and_handlers_can_query_with_django(library, order):
    run("green_django.py", library, order, "memory://")


@pytest.mark.parametrize("fresh_amqp_server", ["minibroker"], indirect=True)
def test_calls_work_with_many_open_files_and_after_a_fork(fresh_amqp_server):
    run("green_fork.py", "gevent", fresh_amqp_server.url)


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_series_of_sends_lets_other_greenlets_run(library):
    run("green_sending.py", library)
