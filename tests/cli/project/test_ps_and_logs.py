"""`minibroker ps` and `logs`, and the size limit of the log."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from minibroker.container.project import control
from minibroker.container.project.log import LOG, PREVIOUS_LOG, LogReader, rotate

from ...support.servers.serve import environment
from ...support.waiting import TIMEOUT


def rows(output):
    return [re.split(r" {2,}", each) for each in output.splitlines()[1:]]


def test_ps_shows_this_project_and_with_all_every_one(sh):
    ports = {"amqp": [5672], "http": [15672], "mqtt": [1883]}
    shop = sh.running("shop", ports)
    Path(shop.data, "segment").write_bytes(bytes(2_500_000))
    killed = sh.record("blog", name="ci", run={"pid": 1}, ports=ports)
    sh.cd("shop/src")
    shutil.rmtree(killed.directory)
    own = ["shop", "running", "5672", "15672", "1883", "2.5 MB", shop.directory]
    other = ["blog (ci)", "stopped", *own[2:5], "0.0 MB", f"{killed.directory} (deleted)"]
    assert rows(sh("ps")) == [own]
    sh.cd("elsewhere")
    assert rows(sh("ps --all")) == [other, own]
    assert rows(sh("ps")) == []
    assert "--all lists" in sh.errors


@pytest.mark.parametrize(
    ("options", "expected"),
    [("", "abc"), ("-f", "abc"), ("--tail 2", "bc"), ("-n 0", ""), ("-n all", "abc")],
)
def test_logs_begins_with_the_previous_start(sh, options, expected):
    folder = sh.record("shop").folder
    (folder / PREVIOUS_LOG).write_text("a\nb\n")
    (folder / LOG).write_text("c\n")
    assert sh(f"logs {options}").split() == list(expected)


@pytest.mark.parametrize("is_detached", [False, True])
def test_logs_does_not_show_an_old_log_for_a_broker_in_the_foreground(sh, is_detached):
    project = sh.running("shop")
    project.run["is_detached"] = is_detached
    project.save()
    (project.folder / LOG).write_bytes(b"line\n")
    assert sh("logs", status=0 if is_detached else 2) == "line\n" * is_detached
    assert ("without -d" in sh.errors) is not is_detached


def test_logs_does_not_fail_while_a_start_replaces_the_log(sh):
    project = sh.record("shop")
    sh("logs", status=2)
    with control.stopped_for_restart(project):
        sh("logs")
    (project.folder / LOG).touch()
    rotate(project.folder / LOG)
    sh("logs")


def test_a_reader_gets_each_line_once_across_a_rotation(tmp_path):
    (log := tmp_path / LOG).write_bytes(b"a\n")
    reader, snowman = LogReader(log, with_previous=False), "☃".encode()
    assert reader.read() == "a\n"
    log.write_bytes(b"a\nb\n" + snowman[:1])
    rotate(log)
    assert reader.read() == ""
    log.write_bytes(snowman[1:] + b"c\n")
    assert [reader.read(), reader.read()] == ["b\n☃c\n", ""]


@pytest.mark.integration
def test_the_log_is_limited_also_for_child_processes_and_keeps_the_last_lines(tmp_path):
    child = "import sys; print(*range(200_000), sep='\\n', file=sys.stderr)"
    program = (
        "import pathlib, subprocess, sys\n"
        "from minibroker.container.project import log\n"
        "log.MAX_SIZE = 200_000\n"
        "with log.LimitedLog(pathlib.Path(sys.argv[1])):\n"
        f"    subprocess.run([sys.executable, '-c', {child!r}])\n"
        "print(200_000, file=sys.stderr)"
    )
    command = [sys.executable, "-c", program, tmp_path / LOG]
    subprocess.run(command, env=environment(), timeout=TIMEOUT, check=True)
    assert max(each.stat().st_size for each in tmp_path.iterdir()) <= 200_000 + len("200000\r\n")
    numbers = LogReader(tmp_path / LOG, with_previous=True).read().split()[1:]
    assert numbers == [str(each) for each in range(int(numbers[0]), 200_001)]


@pytest.mark.integration
def test_logs_follows_a_restart_until_the_broker_stops(sh):
    sh.up("--no-management")
    command = [sys.executable, "-m", "minibroker", "logs", "-f"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as logs:
        assert any("the set-up is done" in each for each in logs.stdout)
        sh("restart")
        assert any("the set-up is done" in each for each in logs.stdout)
        sh("down")
        assert "stopp" in logs.stdout.read()
    assert logs.returncode == 0
