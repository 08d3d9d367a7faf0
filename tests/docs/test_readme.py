"""Runs the README's program on each of its URLs, and its commands as they are printed."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue

from ..support.hanging import disable_watchdog
from ..support.platforms import requires
from ..support.servers.kinds import create_server
from ..support.servers.serve import CliProcess, environment
from ..support.servers.shared import rabbitmq_vhost
from ..support.waiting import TIMEOUT, wait_until
from .test_commands import SHELL, commands
from .test_python_blocks import ROOT
from .test_testing_processes import save_files

pytestmark = pytest.mark.integration
README = (ROOT / "README.md").read_text(encoding="utf-8")
EXAMPLE = README[README.index("## A first program") : README.index("## Three uses")]
URLS = re.findall(r"(?m)^\| `(\S+)` \|", EXAMPLE)
((COMMAND, *OUTPUT),) = re.findall(r"`(python .*?)` prints `(.*?)`, `(.*?)` and `(.*?)`", EXAMPLE)


@pytest.fixture
def project(tmp_path, monkeypatch):
    save_files(EXAMPLE, tmp_path)
    monkeypatch.chdir(tmp_path)


def run_program(url):
    done = subprocess.run(
        [sys.executable, "orders.py", url],
        env=environment(), capture_output=True, text=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.parametrize("url", [*URLS, pytest.param("rabbitmq", marks=pytest.mark.full)])
def test_the_program_prints_the_same_on_each_url(project, tmp_path, url):
    with ExitStack() as stack:
        if url == "amqp://localhost":
            url = stack.enter_context(Broker()).listen("127.0.0.1", 0).url
        elif url == "redis://localhost":
            url = stack.enter_context(create_server("redis", tmp_path)).url
        elif url == "rabbitmq":
            url = stack.enter_context(rabbitmq_vhost())
        else:
            assert "localhost" not in url
        assert run_program(url) == OUTPUT


def test_the_bridge_moves_the_failed_orders_from_the_disk_to_the_server(project):
    (command,) = commands(EXAMPLE)
    run_program("file:data")
    assert run_program("file:data")[-1] == "failed: 2"
    with Broker() as broker, Connection(broker) as connection:
        url = broker.listen("127.0.0.1", 0).url
        run_program(url)
        arguments = [word.replace("amqp://localhost", url) for word in command]
        with CliProcess(arguments, env=environment()):
            failed = Queue("failed")(connection)
            wait_until(lambda: failed.queue_declare().message_count == 3)


@requires("POSIX shell")
def test_commands_lead_from_the_installation_to_the_output_of_the_program(tmp_path):
    disable_watchdog()
    ignored = shutil.ignore_patterns(".*", "__pycache__", "build", "tests")
    checkout = shutil.copytree(ROOT, tmp_path / "checkout", ignore=ignored)
    save_files(EXAMPLE, tmp_path / "shop")
    (tmp_path / "python3").symlink_to(Path(sys.executable).resolve())
    variables = environment(PATH=f"{tmp_path}:{os.defpath}", PYTHONPATH="")
    done = subprocess.run(
        ["sh", "-ec", SHELL.findall(EXAMPLE)[0] + COMMAND],
        cwd=checkout, env=variables, capture_output=True, text=True, timeout=900, check=False,
    )  # fmt: skip
    assert done.stdout.splitlines()[-3:] == OUTPUT, done.stdout + done.stderr
