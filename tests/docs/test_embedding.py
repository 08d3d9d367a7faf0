"""Runs the examples in docs/embedding/ that need a failed job, a server or a second process."""

from __future__ import annotations

import os
import shlex
import stat
from pathlib import Path

import pytest

from minibroker.shared import take_over

from ..support.installed import require_module
from ..support.servers.process import ServerProcess
from ..support.servers.serve import ServeProcess
from ..support.waiting import TIMEOUT, wait_until
from .manual import example, examples, write_files
from .test_shell_blocks import Terminal, commands_of

pytestmark = pytest.mark.integration

BROKER = "docs/embedding/broker.md"
CELERY = "docs/embedding/celery.md"
DISK_SPACE = "docs/embedding/disk-space.md"
SHARED = "docs/embedding/shared-directories.md"
SERVE_COMMANDS = [
    line.partition("#")[0].strip()
    for option in ("--disk-limit", "--memory-limit")
    for line in example(DISK_SPACE, option).splitlines()
]


@pytest.fixture
def terminal(tmp_path, monkeypatch):
    """Yield a terminal whose directory is the current one, and stop its broker processes."""
    with Terminal(tmp_path) as terminal:
        monkeypatch.chdir(terminal.folder)
        yield terminal
        for lock in terminal.folder.glob("*/shared.lock"):
            take_over(lock.parent).release()


def in_background(terminal, command, **variables):
    """Start a command that ends with `&`."""
    assert command.endswith(" &")
    environment = {**terminal.environment, "PYTHONUNBUFFERED": "1", **variables}
    return ServerProcess(shlex.split(command.removesuffix(" &")), None, environment)


def is_full(client):
    """Send a large job, and return whether the disk limit has blocked it."""
    try:
        client.send("backlog", "0" * 100_000, timeout=0.2)
    except TimeoutError as error:
        return "disk_limit" in str(error)
    return False


def test_the_reason_for_a_dead_letter_is_shown(terminal, capsys):
    program = example(BROKER, "raise DoNotRetry")
    for shown, replacement in [
        ('{"path": "photo.jpg"}', '{"name": "photo.jpg"}'),
        ("time.sleep(0.2)", 'wait_until(lambda: client.job_counts("uploads")["failed"])'),
        ("signal.signal(", "("),
    ]:
        assert program.count(shown) == 1
        program = program.replace(shown, replacement)
    exec(program, {"wait_until": wait_until})

    exec(example(BROKER, "job.traceback"), {})
    assert capsys.readouterr().out.startswith("DoNotRetry: the job has no path\nTraceback")
    for block in examples(BROKER):
        if block.language == "console":
            for command, output in commands_of(block):
                terminal.run(command, "…Traceback…" if "traceback" in command else output)


def test_a_worker_runs_the_job_of_another_process(terminal):
    write_files(SHARED, terminal.folder)
    start, send = example(SHARED, "python worker.py").splitlines()
    with in_background(terminal, start) as worker:
        terminal.run(send)
        worker.wait_for("^uploading photo.jpg$", TIMEOUT)
        assert worker.stop() == 0


def test_a_celery_worker_returns_a_result(terminal):
    require_module("celery")
    write_files(CELERY, terminal.folder)
    start, call, list_queues = example(CELERY, "celery -A").splitlines()
    variables = {"CELERY_WORKER_CONCURRENCY": "1", "CELERY_WORKER_WITHOUT_MINGLE": "1"}
    with in_background(terminal, start, **variables):
        terminal.run(call, "5")
        terminal.run(list_queues, "…celery classic…")


def test_the_celery_configuration_is_accepted(terminal):
    require_module("celery")
    write_files(CELERY, terminal.folder)
    send = (
        "import celery; app = celery.Celery(); app.config_from_object('celeryconfig');"
        "app.send_task('shop.add', [2, 3])"
    )
    terminal.run(f"python -W error::UserWarning -c {shlex.quote(send)}")
    assert Path("queue/shared.lock").exists()


@pytest.mark.parametrize("command", SERVE_COMMANDS)
@pytest.mark.usefixtures("terminal")
def test_the_server_starts_with_a_limit(command):
    with ServeProcess(*shlex.split(command)[2:]) as server:
        assert server.url, server.written()


@pytest.mark.usefixtures("terminal")
def test_the_pipeline_drains_a_full_directory(capsys):
    program = {}
    exec(example(DISK_SPACE, "def resize").replace("500MB", "1MB"), program)
    with program["client"] as client:
        client.send("resize", {"path": "photo.jpg"})
        wait_until(lambda: is_full(client))
        with program["worker"]:
            wait_until(lambda: "photo.jpg.small" in capsys.readouterr().out)


def test_the_shared_directory_gets_the_setgid_bit(terminal):
    command = example(SHARED, "install -d").replace("/var/lib/shop", "queues")
    terminal.run(command.replace("-g shop", f"-g {os.getgid()}"))
    assert stat.S_IMODE(Path("queues").stat().st_mode) == 0o2770
