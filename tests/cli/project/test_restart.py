"""`minibroker restart` repeats a start, without a stored password or a changed script."""

from __future__ import annotations

import os
from pathlib import Path

import pika
import pytest

from minibroker.admin.projects import data_home
from minibroker.container.project import control, fingerprint
from minibroker.container.project.broker import ProjectBroker
from minibroker.container.project.lookup import locate

from .conftest import COMPOSE

SETUP = """
  setup:
    image: rabbitmq:4.2
    depends_on: [mq]
    command: sh /setup/main.sh
    volumes: ['${PWD}/setup:/setup']
"""
FILES = {
    "shop/compose.yaml": COMPOSE.replace("4.2", "${TAG:-4.2}") + SETUP,
    "shop/setup/main.sh": "rabbitmqctl add_vhost a; . /setup/more",
    "shop/setup/more": "true",
    "shop/setup/definitions.json": "{}",
    "shop/own.sh": "true",
}


@pytest.fixture
def restarts(sh, monkeypatch):
    """Make `up` store its command and return, and collect the command lines of `restart`."""
    found = []

    def run(broker):
        broker._project.vhost, broker._project.command = "/", broker._command
        broker._project.save()
        return 0

    def start(project, lock, words):
        lock.release()
        found.append(words)
        return 0

    monkeypatch.setattr(ProjectBroker, "run", run)
    monkeypatch.setattr(control, "start_in_background", start)
    monkeypatch.setenv("PWD", str(sh.project))
    sh.write(FILES)
    return found


@pytest.mark.integration
def test_a_restart_keeps_the_options_data_and_users_but_stores_no_password(sh):
    sh.write({"shop/docker/mq.yaml": "services: {mq: {image: 'rabbitmq:${TAG}'}}"})
    sh.write({"shop/dev.env": "TAG=4.2"})
    options = "-f docker/mq.yaml --env-file dev.env --user ann:hunter2 --vhost eu mq"
    sh.up(options)
    sh("declare queue jobs")
    first = locate().active.run["pid"]
    sh.write({"shop/dev.env": "TAG=3.13"})
    sh(f"up -d --port 0 --metrics none {options}", status=2)
    assert "dev.env has been modified since the start" in sh.errors
    sh.cd("shop/src")
    url = sh("restart mq").split()[1]
    assert "minibroker up:" not in sh.errors
    assert locate().active.run["pid"] != first
    assert "3.13" in sh("status")
    assert "jobs" in sh("queues")
    assert "guest" not in sh("users")
    pika.BlockingConnection(pika.URLParameters(url.replace("//", "//ann:hunter2@") + "/eu")).close()
    sh.cd("shop")
    sh.up(options)
    assert sh.errors.count("\n") == 1
    files = filter(Path.is_file, data_home(os.environ).rglob("*"))
    assert [each for each in files if b"hunter2" in each.read_bytes()] == []

    sh.write({"shop/docker/mq.yaml": "{"})
    sh("restart", status=2)
    assert "running" in sh("ps")


@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ({}, None),
        ({"setup/definitions.json": "{ }"}, None),
        ({".env": "TAG=3.13"}, None),
        ({"compose.yaml": FILES["shop/compose.yaml"].replace("secret", "other")}, None),
        ({"setup/main.sh": "rabbitmqctl add_vhost b"}, "the init container setup"),
        ({"setup/more": "false"}, "the init container setup"),
        ({"compose.yaml": FILES["shop/compose.yaml"].replace("sh /", "bash /")}, "the init"),
        ({"compose.override.yaml": "services: {mq: {post_start: [command: ls]}}"}, "post_start"),
        ({"compose.override.yaml": "services: {setup: {environment: [RUN=ls]}}"}, "the init"),
        ({"own.sh": "false"}, "--init own.sh"),
    ],
)
def test_a_changed_script_requires_new_consent(sh, restarts, monkeypatch, changes, name):
    sh("up --compose-scripts --init own.sh")
    sh.write({f"shop/{path}": text for path, text in changes.items()})
    monkeypatch.setenv("PWD", str(sh.cd("shop/src")))
    sh("restart", status=2 if name else 0)
    if name:
        assert sh.errors.startswith(f"minibroker restart: {name}")
        assert not restarts
        sh("restart --no-compose-scripts", status=2 if name == "--init own.sh" else 0)
        sh("restart --compose-scripts")
    assert restarts[-1] == ["--init", "own.sh", "--compose-scripts"]


def test_each_of_several_scripts_with_one_name_requires_consent(sh, restarts):
    hooks = "services: {mq: {post_start: [command: %s, command: ls]}}"
    sh.write({"shop/compose.override.yaml": hooks % "pwd"})
    sh("up --compose-scripts")
    sh("restart")
    sh.write({"shop/compose.override.yaml": hooks % "date"})
    sh("restart", status=2)


def test_mounting_another_file_under_a_scripts_path_requires_consent(sh, restarts):
    service = "services: {mq: {post_start: [command: sh /m.sh], volumes: [./a.sh:%s, ./b.sh:%s]}}"
    sh.write({"shop/a.sh": "true", "shop/b.sh": "false"})
    sh.write({"shop/compose.override.yaml": service % ("/m.sh", "/z.sh")})
    sh("up --compose-scripts")
    sh("restart")
    sh.write({"shop/compose.override.yaml": service % ("/a.sh", "/m.sh")})
    sh("restart", status=2)
    assert "post_start of mq may have changed" in sh.errors


def test_scripts_whose_files_cannot_all_be_compared_always_require_consent(
    sh, restarts, monkeypatch
):
    monkeypatch.setattr(fingerprint, "MAX_ENTRIES", 2)
    sh("up --compose-scripts")
    sh("restart", status=2)
    sh("restart --compose-scripts")


def test_skipped_scripts_stay_skipped(sh, restarts):
    sh("up --no-compose-scripts")
    sh.write({"shop/setup/more": "false"})
    sh("restart")
    assert restarts == [["--no-compose-scripts"]]


@pytest.mark.parametrize(
    "option", ["--tls-password hunter2", "--anonymous-password hunter2", "--init 'P=hunter2 ls'"]
)
def test_a_start_that_requires_a_password_is_not_repeated(sh, restarts, option):
    sh(f"up --no-compose-scripts --tls-cert cert.pem {option}")
    assert "hunter2" not in repr(locate().active)
    sh("restart", status=2)
    assert sh.errors.startswith(f"minibroker restart: {option.split()[0]}")


@pytest.mark.parametrize(
    ("name", "env_file", "is_required"),
    [("TAG", "", True), ("MINIBROKER_PORT", "", True), ("TAG", "TAG=3", False), ("X", "", False)],
)
def test_a_variable_of_the_first_shell_is_not_dropped_silently(
    sh, restarts, monkeypatch, name, env_file, is_required
):
    sh.write({"shop/.env": env_file})
    monkeypatch.setenv(name, "3")
    sh("up --no-compose-scripts")
    sh("restart")
    monkeypatch.delenv(name)
    sh("restart", status=2 if is_required else 0)
    assert (f"with {name} in the environment" in sh.errors) is is_required


@pytest.mark.parametrize(
    ("options", "is_offered"),
    [("", False), ("--no-compose-scripts", True), ("--anonymous-password x", False)],
)
def test_a_stopped_broker_recommends_restart_if_that_repeats_its_options(
    sh, restarts, options, is_offered
):
    sh.cd("blog")
    sh(f"up {options}")
    assert ("or with `minibroker restart`" in locate().active.start_commands()) is is_offered


def test_a_restart_does_not_start_another_project(sh, restarts):
    sh.cd("blog/app")
    sh("up")
    project = locate().active
    sh.write({"blog/compose.yaml": COMPOSE})
    sh(f"restart --project-directory {project.directory}", status=2)
    assert "now select the project" in sh.errors


@pytest.mark.parametrize(
    ("options", "status"),
    [("", 0), ("-f compose.yaml --env-file a.env", 0), ("--env-file b.env", 2), ("-f b.yaml", 2)],
)
def test_a_restart_does_not_ignore_another_file(sh, restarts, options, status):
    sh.write({"shop/a.env": "", "shop/b.env": "", "shop/b.yaml": COMPOSE})
    sh("up --no-compose-scripts --env-file a.env")
    sh(f"restart {options}", status)
    assert ("with other files" in sh.errors) is bool(status)


def test_a_restart_does_not_replace_a_missing_compose_file_with_the_defaults(sh, restarts):
    sh("up --no-compose-scripts")
    Path("compose.yaml").unlink()
    sh("restart", status=2)
    assert "no Compose file with the service mq" in sh.errors


def test_a_failed_restart_says_that_the_broker_is_stopped(sh, restarts, monkeypatch):
    sh("up --no-compose-scripts")
    monkeypatch.setattr(control, "start_in_background", lambda _, lock, __: lock.release() or 2)
    sh("restart", status=2)
    assert "the broker is stopped" in sh.errors


def test_a_stopped_broker_restarts_where_it_was_selected_but_not_from_another_project(sh, restarts):
    sh.write({"blog/docker/compose.yaml": COMPOSE, "shop/web/compose.yaml": "services: {}"})
    sh("up --no-compose-scripts")
    sh.cd("shop/web")
    sh("restart", status=2)
    sh.cd("blog")
    sh("up -f docker/compose.yaml")
    assert "stopped" in sh("ps")
    sh("restart")
    assert restarts == [["--compose=docker/compose.yaml"]]


@pytest.mark.parametrize("option", ["", "--service"])
@pytest.mark.parametrize("file", ["", "-f compose.yaml"])
def test_each_rabbitmq_service_has_its_own_data(sh, restarts, file, option):
    def data(service):
        sh(f"up {file} {service and option} {service}")
        return Path(locate().active.data)

    sh.write({"shop/compose.yaml": COMPOSE})
    main = data("")
    sh.write(
        {"shop/compose.yaml": COMPOSE.replace("  mq:", "  test: {image: rabbitmq:4.2}\n  mq:")}
    )
    assert data("mq") == main != (test := data("test"))
    assert f"kept {main}" in sh(f"down -v {file} test")
    assert (main.exists(), test.exists()) == (True, False)


def test_a_service_that_a_profile_selects_has_its_own_data(sh, started, monkeypatch):
    services = ", ".join(f"{each}: {{image: rabbitmq, profiles: [{each}]}}" for each in "ab")
    sh.write({"shop/compose.yaml": f"services: {{{services}}}"})
    for each in "bab":
        monkeypatch.setenv("COMPOSE_PROFILES", each)
        sh("up")
    assert started[0] == started[2] != started[1]


@pytest.mark.parametrize("command", ["restart", "logs", "ps", "down -v"])
def test_the_name_of_another_service_is_rejected(sh, restarts, command):
    sh("up --no-compose-scripts")
    sh(f"{command} db", status=2)
    assert "its service is mq" in sh.errors
    assert Path(locate().active.data).exists()


@pytest.mark.parametrize("command", ["restart", "logs"])
def test_without_a_project_the_error_says_how_to_start_one(sh, command):
    sh(command, status=2)
    assert "start one with `minibroker up -d`" in sh.errors


@pytest.mark.parametrize("first", [None, "localhost"])
def test_a_restart_takes_no_option_from_another_shell(sh, restarts, monkeypatch, first):
    if first:
        monkeypatch.setenv("MINIBROKER_HOST", first)
    sh("up --no-compose-scripts")
    monkeypatch.setenv("MINIBROKER_HOST", "::1")
    sh("restart", status=2)
    assert "MINIBROKER_HOST" in sh.errors
    assert not restarts
    sh.mark_running(locate().active)
    sh("up --no-compose-scripts", status=2)
    assert "run `minibroker down` and start it again" in sh.errors


def test_a_restart_applies_a_changed_variable_of_the_compose_file(sh, restarts, monkeypatch):
    sh("up --no-compose-scripts")
    monkeypatch.setenv("TAG", "3.13")
    sh("restart")


def test_a_restart_without_the_data_does_not_replace_its_users_with_guest(sh, restarts):
    sh.cd("blog")
    sh("up --user ann:secret")  # the fixture stores no data
    sh("restart", status=2)
    assert "the users of --user" in sh.errors
    assert not restarts
