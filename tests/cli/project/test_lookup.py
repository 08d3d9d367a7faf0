"""All commands agree on the project to which a directory belongs."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from minibroker.cli.broker_choice import open_api
from minibroker.container.project.lookup import down_command, locate

from .conftest import COMPOSE

NO_BROKER = "services: {db: {image: postgres}}"
NAME = "COMPOSE_PROJECT_NAME"
DEFAULT_PORTS = {"amqp": [5672], "http": [15672]}


def test_the_nearest_project_is_found(sh, monkeypatch):
    running = {"started_in": str(sh.home / "repo"), "run": {"pid": 1}}
    sh.record("shop/a", vhost=None)  # its start has failed
    sh.record("stopped/docker", started_in=str(sh.home / "stopped"))
    sh.record("shop")
    sh.record("shop/inner")
    sh.record("shop", name="ci")
    sh.record("repo/docker", **running)
    for directory, expected in {
        "shop": "shop", "shop/a/b": "shop", "shop/inner/a": "shop/inner", "shopping": None,
        ".": None, "repo/docker": "repo/docker", "repo/src": "repo/docker", "stopped": None,
    }.items():  # fmt: skip
        sh.cd(directory)
        found = locate().active
        assert (found and (found.directory, found.name)) == (
            expected and (str(sh.home / expected), "")
        ), directory
    sh.record("repo/other", **running)
    sh.cd("repo")
    sh("queues", status=2)
    assert "several brokers were started here" in sh.errors
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "ci")
    sh.cd("shop/inner")
    assert locate().active.directory == str(sh.project)


@pytest.mark.parametrize("has_compose_file", [True, False])
@pytest.mark.parametrize(
    ("files", "commands_share", "up_shares"),
    [
        ({}, True, True),
        ({".env": "A=${"}, True, True),
        ({".git": "gitdir: x", "compose.yaml": COMPOSE}, False, False),
        ({".git/HEAD": ""}, False, False),
        ({"compose.yaml": COMPOSE}, False, False),
        ({"compose.yaml": "{"}, False, None),
        ({"compose.yaml": NO_BROKER}, True, False),
        ({"compose.yaml": NO_BROKER, ".env": f"{NAME}=web"}, True, False),
        ({"compose.yaml": NO_BROKER, ".git": "gitdir: x"}, False, False),
    ],
)
def test_a_folder_uses_the_enclosing_project_only_if_it_has_none_of_its_own(
    sh, started, has_compose_file, files, commands_share, up_shares
):
    sh.write({"shop/.git/HEAD": "", **({"shop/compose.yaml": COMPOSE} if has_compose_file else {})})
    sh("up")
    outer = locate().own
    sh.write({f"shop/inner/{name}": text for name, text in files.items()})
    sh.cd("shop/inner/src")
    assert (locate().active == outer) is commands_share
    assert (str(sh.project) + " is not running" in sh("down")) is bool(up_shares)
    if not up_shares:
        sh("down -v")
        assert Path(outer.data).exists()
    if up_shares is not None:
        sh("up")
        assert (started[1] == outer.data) is up_shares
        assert locate().active.data == started[1]


def test_a_nested_repository_takes_the_settings_above_it_but_not_the_volume(sh, started):
    sh.write({"shop/compose.yaml": f"{COMPOSE}    volumes: [d:/var/lib/rabbitmq]"})
    sh("up")
    sh.write({"shop/orders/.git": ""})
    sh.cd("shop/orders")
    sh("up")
    assert "using the service mq" in sh.errors
    assert "this Git repository has a broker of its own" in sh.errors
    sh("down -v")
    assert [Path(each).exists() for each in started] == [True, False]


@pytest.mark.parametrize("way", ["started here", "COMPOSE_FILE"])
def test_a_nested_repository_can_share_the_enclosing_project(sh, started, way):
    sh.write({"shop/compose.yaml": COMPOSE, "shop/orders/.git": ""})
    if way == "COMPOSE_FILE":
        sh.write({"shop/orders/.env": "COMPOSE_FILE=../compose.yaml"})
    here = sh.project / "orders" if way == "started here" else sh.project
    project = sh.record("shop", started_in=str(here))
    sh.cd("shop/orders")
    assert locate().active.data == project.data
    sh("up")
    assert started == [project.data]


@pytest.mark.parametrize("has_compose_file", [True, False])
def test_the_project_name_means_the_same_in_env_files_and_the_shell(
    sh, started, monkeypatch, has_compose_file
):
    def data(shell=None, options=""):
        with monkeypatch.context() as patch:
            if shell is not None:
                patch.setenv(NAME, shell)
            sh(f"up {options}")
            if not options:
                sh.cd("shop/src")
                assert locate().active.data == started[-1]
                sh.cd("shop")
        return started[-1]

    sh.write({"shop/compose.yaml": COMPOSE} if has_compose_file else {})
    unnamed = data()
    sh.write({"shop/.env": f"{NAME}=a", "shop/b.env": f"{NAME}=b"})
    first = data()
    assert f"--data {unnamed}" in sh.errors
    assert [data("a"), data("")] == [first, unnamed]
    assert data("b") == data(options="--env-file b.env") not in {first, unnamed}


@pytest.mark.parametrize("exported", [None, "shop"])
@pytest.mark.parametrize("stored", ["", "shop"])
def test_the_data_that_0_5_0_stored_is_found_whether_or_not_the_name_was_exported(
    sh, started, monkeypatch, stored, exported
):
    project = sh.record("shop", name=stored)
    sh.write({"shop/compose.yaml": COMPOSE, "shop/.env": f"{NAME}=shop"})
    if exported:
        monkeypatch.setenv(NAME, exported)
    for _ in range(2):
        assert locate().active.data == project.data
        sh("up")
    assert started == [project.data] * 2
    monkeypatch.delenv(NAME, raising=False)
    sh.write({"shop/.env": f"{NAME}=other"})
    assert locate().active is None


def test_the_directorys_own_name_in_the_env_file_changes_nothing(sh, started):
    sh("up")
    sh.write({"shop/.env": f"{NAME}=shop"})
    sh("up")
    assert started[0] == started[1]


def test_each_project_has_a_down_command_that_selects_it(sh, monkeypatch):
    projects = [sh.record("shop", name=each, name_in_env_file="") for each in ("", "shop", "c i")]
    sh.write({"shop/.env": f"{NAME}=shop"})
    sh.cd("elsewhere")
    for each in projects:
        prefix, _, command = down_command(each).partition("minibroker ")
        with monkeypatch.context() as patch:
            for word in set(shlex.split(prefix)) - {"set", "&&"}:  # those are cmd.exe's
                patch.setenv(*word.split("="))
            assert f"deleted {each.data}" in sh(f"{command} -v")


def test_an_invalid_env_file_does_not_hide_the_project_that_it_has_named(sh):
    sh.record("shop", name="ci", name_in_env_file="")
    project = sh.record("shop", name="shop", name_in_env_file="shop")
    sh.write({"shop/compose.yaml": COMPOSE, "shop/.env": f"{NAME}=shop\nA=${{"})
    assert f"deleted {project.data}" in sh("down -v")


@pytest.mark.parametrize("fields", [{}, {"name": "x", "name_in_env_file": "x"}])
def test_a_broker_that_was_selected_with_an_option_belongs_to_where_it_was_started(sh, fields):
    project = sh.running("shop/docker", started_in=str(sh.project), **fields)
    sh.cd("shop/src")
    assert locate().active == locate().to_start() == project
    sh.locks.close()  # as after a reboot
    assert locate().active == project != locate().to_start()


@pytest.mark.parametrize(
    ("directory", "ports", "outcome"),
    [
        ("shop/.worktrees/fix", DEFAULT_PORTS, "error"),
        ("failed", DEFAULT_PORTS, "error"),
        ("stopped", DEFAULT_PORTS, "error"),
        ("shop-fix", DEFAULT_PORTS, "warning"),
        ("shop-fix", {"http": [15673]}, "nothing"),
        ("failed", {"http": [15673]}, "nothing"),
    ],
)
def test_the_default_url_never_reaches_another_project_silently(
    sh, capfd, directory, ports, outcome
):
    other = sh.running("shop", ports)
    sh.write({f"{directory}/.git": "", f"{directory}/compose.yaml": COMPOSE})
    sh.record("stopped/docker", started_in=str(sh.home / "stopped"))
    sh.cd(directory)
    if directory == "failed":
        sh("up --port 0 --env-file missing", status=2)
    if outcome == "error":
        sh("purge jobs", status=2)
        assert f"the default URL belongs to {other}" in sh.errors
    else:
        assert open_api(None).project is None  # it connects only for a request
        assert (f"this is the broker of {other}" in capfd.readouterr().err) is (
            outcome == "warning"
        )
    open_api("http://localhost:15672")
    sh.locks.close()  # as after a reboot, when RabbitMQ may have the port
    open_api(None)
    assert not capfd.readouterr().err


def test_a_directory_with_its_own_data_can_start_beside_a_broker_that_was_selected_there(sh):
    own = sh.record("shop")
    sh.running("shop/tests", started_in=own.directory)
    sh.cd("shop")
    assert locate().to_start().data == own.data


def test_the_ports_of_a_broker_that_0_5_0_has_started_are_known(sh):
    project = sh.running("shop")
    del project.run["is_detached"]
    project.run["lines"] = ["ready amqp://127.0.0.1:5672", "management http://127.0.0.1:15672"]
    project.save()
    assert project.reloaded().ports == DEFAULT_PORTS
    sh("up")
    assert "the broker runs an older release" in sh.errors
