"""A project's broker leaves free space, and `down -v` frees its own."""

from __future__ import annotations

import errno
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from minibroker import Broker
from minibroker.admin.projects import Project, all_projects
from minibroker.container.server_process import ServerProcess, StartupError


@pytest.mark.parametrize(
    ("disk", "options", "expected"),
    [
        (10**12, "", ["50000000"]),
        (40 * 10**6, "", ["4000000"]),
        (10**12, "--disk-free-limit off", ["off"]),
        (10**12, "--config rabbitmq.conf", []),
        (10**12, "--config own.toml", []),
    ],
)
def test_the_free_space_has_a_default_limit(sh, monkeypatch, disk, options, expected):
    found = []

    def start(server, words, *_, **__):
        found.extend(it.partition("=")[2] for it in words if it.startswith("--disk-free-limit"))
        raise StartupError

    monkeypatch.setattr(ServerProcess, "start", start)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=disk))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("minibroker.node.logging_setup.set_up", lambda *_: None)
    monkeypatch.setattr(
        "minibroker.container.project.broker.ProjectBroker._wait_for_stop_request", lambda _: None
    )
    sh.write({"shop/rabbitmq.conf": "disk_free_limit.absolute = 1MB"})
    sh.write({"shop/own.toml": "disk-free-limit = 'off'"})
    sh(f"up --port 0 {options}", status=2)
    assert found == expected


@pytest.mark.parametrize("variants", [[""], ["", "test.yaml"]])
def test_down_v_deletes_the_data_before_it_writes_to_a_full_disk(sh, monkeypatch, variants):
    project, save = sh.record("shop", run={"pid": 1}), Project.save
    project.own_data |= {each: str(project.folder / each) for each in variants[1:]}
    project.save()

    def save_unless_full(record):
        if Path(project.data).exists():
            raise OSError(errno.ENOSPC, "No space left on device")
        save(record)

    monkeypatch.setattr(Project, "save", save_unless_full)
    assert f"deleted {project.data}" in sh("down -v")
    assert [list(each.own_data) for each in all_projects()] == [[each] for each in variants[1:]]


@pytest.mark.parametrize("is_shared", [False, True])
def test_down_v_does_not_delete_a_directory_that_a_program_has_open(sh, is_shared):
    project = sh.record("shop")
    with Broker(data=project.data) as broker:
        broker.connect().channel().declare_queue("jobs", durable=True)
        if is_shared:
            broker.share()
        sh("down -v", status=2)
        assert "is open in" in sh.errors
    with Broker(data=project.data) as broker:
        assert "jobs" in broker.vhosts["/"].queues
    assert f"deleted {project.data}" in sh("down -v")
