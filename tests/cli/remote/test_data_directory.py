"""The commands with `--url file:///dir`, for each kind of process that may hold the directory."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from minibroker import Broker, shared
from minibroker.cli import main
from minibroker.shared import connecting
from minibroker_client import Connection
from minibroker_client.bridge import BridgeLink

from ...node.failed_start import startup_error
from ...support.servers.serve import ServeProcess, environment
from .conftest import Command


@pytest.fixture
def directory(request, tmp_path_factory):
    """Yield a closed data directory with one message in `jobs`."""
    if hasattr(socket, "AF_UNIX"):
        parent = request.getfixturevalue("short_tmp_path")
    else:
        parent = tmp_path_factory.mktemp("d")
    path = parent / "a b#c"
    with Connection(f"file://{path}") as connection:
        connection.SimpleQueue("jobs").put("hello")
    yield path
    shared.stop_if_idle(path)


@pytest.fixture
def run(directory, capsys):
    return Command(directory.as_uri(), capsys)


@pytest.fixture
def sharing_broker(directory):
    """Yield an in-process broker that shares the directory."""
    with Broker(data=directory) as broker:
        broker.share()
        yield broker


def bodies(run, queue="jobs"):
    return [each["payload"] for each in run.json("peek", queue)["messages"]]


@pytest.mark.integration
def test_changes_to_a_closed_directory_persist(run, directory):
    run("declare", "queue", "dead")
    dead_letters = "x-dead-letter-exchange=", "x-dead-letter-routing-key=dead", "x-max-length=1"
    run("declare", "queue", "work", *(f"--argument={each}" for each in dead_letters))
    run("publish", "work", "first")
    run("publish", "work", "second")
    assert run("get", "work", "--raw") == ["second"]
    assert run("requeue", "dead") == ["1 requeued"]
    assert run("move", "work", "jobs") == ["1 moved"]
    assert "ready        2" in run("status")
    with Broker(data=directory) as broker:
        assert [each.body for each in broker.contents.peek("jobs").messages] == [b"hello", b"first"]


@pytest.mark.integration
def test_a_shared_client_and_the_commands_use_one_broker(run, directory):
    with Connection(f"{directory.as_uri()}?shared=true") as connection:
        jobs = connection.SimpleQueue("jobs")
        jobs.get(timeout=20).ack()
        run("publish", "jobs", "from the shell")
        assert jobs.get(timeout=20).body == b"from the shell"
        [listed] = run.json("connections")
        assert run("close", listed["name"]) == [f"closed connection {listed['name']}"]


@pytest.mark.integration
@pytest.mark.usefixtures("sharing_broker")
def test_every_list_and_the_definitions_are_available(run):
    for name in ("exchanges", "bindings", "channels", "consumers", "vhosts", "users", "policies"):
        run(name)
    run("declare", "vhost", "shop")
    run("declare", "queue", "orders", "--vhost", "shop")
    exported = json.loads("\n".join(run("definitions", "export")))
    assert {each["name"] for each in exported["queues"]} == {"jobs", "orders"}


@pytest.mark.integration
@pytest.mark.usefixtures("sharing_broker")
def test_every_spelling_of_the_url_is_accepted(run, directory, monkeypatch):
    monkeypatch.chdir(directory.parent)
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(directory.parent))
    path, name = directory.as_uri().removeprefix("file://"), directory.name
    for url in (
        f"file://{path}?shared=true&fsync=never", f"file:{path}/", f" FILE://localhost{path}",
        f"file:{name}", f"file://./{name}", f"file:~/{name}", f"file:///~/{name}",
    ):  # fmt: skip
        monkeypatch.setenv("MINIBROKER_URL", url)
        assert "hello" in run.plain("peek", "jobs")[1], url


@pytest.mark.integration
@pytest.mark.usefixtures("sharing_broker")
def test_queue_names_are_completed(run):
    assert run.plain("complete", "--", "peek", "--url", run.url, "j") == ["jobs"]
    assert run.plain("complete", "--line", f"minibroker peek --url={run.url} j") == ["jobs"]
    assert run.plain("complete", "--", "peek", "--url", f"{run.url}x", "j") == []


@pytest.mark.parametrize(
    "words", ["status", "publish jobs x", "declare queue jobs", "definitions export", "page"]
)
@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("missing/q", "no such directory"),
        ("notes", "not a directory"),
        ("", "not a data directory"),
    ],
)
def test_a_mistyped_path_is_reported_and_creates_nothing(words, name, reason, tmp_path, capsys):
    (tmp_path / "notes").touch()
    run = Command((tmp_path / name).as_uri(), capsys)
    run(*words.split(), status=2)
    assert f"{(tmp_path / name).as_posix()}: {reason}" in run.errors
    assert [each.name for each in tmp_path.iterdir()] == ["notes"]


@pytest.mark.parametrize(
    ("url", "reason"), [("file://", "requires a directory"), ("file://a/b", "names a host")]
)
def test_an_invalid_url_is_a_usage_error(url, reason, capsys):
    assert main(["status", "--url", url]) == 2
    assert reason in capsys.readouterr().err


@pytest.mark.integration
def test_only_declare_initializes_an_empty_directory(tmp_path, capsys):
    run = Command(tmp_path.as_uri(), capsys)
    run("publish", "jobs", "x", status=2)
    assert "`minibroker declare` initializes it" in run.errors
    assert not list(tmp_path.iterdir())
    run("declare", "queue", "jobs")
    assert bodies(run) == []
    assert shared.stop_if_idle(tmp_path)


@pytest.mark.integration
def test_an_exclusive_application_causes_a_lock_error_with_advice(run, directory, monkeypatch):
    monkeypatch.setattr(connecting, "EXCLUSIVE_WAIT", 0)
    with Broker(data=directory):
        run("queues", status=2)
    assert f"{directory} is open in process" in run.errors
    assert "?shared=true" in run.errors


@pytest.mark.integration
def test_the_log_can_be_checked_right_after_a_command(run, directory):
    assert bodies(run) == ["hello"]
    assert run.plain("log", "check", str(directory))[-1].endswith("is intact")


@pytest.mark.integration
def test_files_of_a_killed_broker_process_are_ignored(run, directory, tmp_path):
    for name in ("shared.lock", "shared.port", "shared.proof-0-1", "shared.log"):
        (directory / name).write_text("0")
    if hasattr(socket, "AF_UNIX"):
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(str(directory / "shared.sock"))
    run.plain("log", "check", str(directory))
    run.plain("log", "dump", str(directory))
    for checkpoint in directory.glob("*.checkpoint"):
        checkpoint.write_bytes(b"corrupt")
    assert "was repaired" in run.plain("log", "repair", str(directory))[-1]
    with Broker(data=directory) as broker:
        broker.snapshot(tmp_path / "stale")
        broker.share()
        broker.snapshot(tmp_path / "served")
    assert not [*tmp_path.glob("*/shared.*"), *directory.glob("*/shared.*")]


@pytest.mark.integration
def test_a_snapshot_is_a_data_directory(sharing_broker, tmp_path, capsys):
    sharing_broker.snapshot(tmp_path)
    assert bodies(Command(tmp_path.as_uri(), capsys)) == ["hello"]
    assert shared.stop_if_idle(tmp_path)


@pytest.mark.integration
def test_serve_takes_over_from_a_broker_process_with_clients(run, directory):
    with shared.connect(directory, "http", timeout=20) as client:
        with ServeProcess(
            "--data", str(directory), "--user", "ann:pw", "--no-management"
        ) as served:
            assert client.recv(1) == b""
            assert f"listener     amqp on 127.0.0.1:{served.port}" in run("status")
            run("publish", "jobs", "served")
            assert f"is open in process {served.pid}" in startup_error("--data", str(directory))
            assert served.shut_down()[0] == 0
        assert not (directory / "shared.sock").exists()
        assert bodies(run) == ["hello", "served"]


@pytest.mark.integration
def test_serve_only_warns_if_it_cannot_share(directory):
    (directory / "shared.lock").mkdir()
    with ServeProcess("--data", str(directory), "--no-management") as served:
        assert served.port
        assert "WARNING" in served.wait_for_log("cannot share")


@pytest.mark.integration
@pytest.mark.usefixtures("sharing_broker")
def test_page_requires_its_token(run):
    command = [sys.executable, "-m", "minibroker", "page", "--url", run.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment()) as process:
        try:
            url = urlsplit(process.stdout.readline().split()[1])

            def get(path):
                connection = HTTPConnection(url.netloc, timeout=20)
                connection.request("GET", path, headers={"Connection": "close"})
                with connection.getresponse() as response:
                    return response.status, response.read().decode()

            status, queue = get(f"{url.path}api/queues/%2F/jobs")
            assert (status, json.loads(queue)["messages"]) == (200, 1)
            assert get(url.path)[0] == 200
            for path in ("/", "/api/queues", f"{url.path[:-2]}/", f"{url.path[:-1]}x/api/queues"):
                status, text = get(path)
                assert status == 403
                assert url.path.strip("/") not in text
        finally:
            process.terminate()


@pytest.mark.integration
@pytest.mark.parametrize("query", ["", "?fsync=never", "?shared=true&fsync=never"])
def test_celery_url_names_the_shared_directory(sharing_broker, directory, run, monkeypatch, query):
    run.url = url = f"minibroker+{directory.as_uri()}{query}"
    assert bodies(run) == ["hello"]
    monkeypatch.setenv("MINIBROKER_URL", url)
    assert "jobs" in "".join(run.plain("definitions", "export"))
    link = BridgeLink(source=url, queue="jobs", target="memory://", exchange="")
    with link._source_connection() as connection:
        assert connection.SimpleQueue("jobs").qsize() == 1


@pytest.mark.parametrize("command", ["log dump --all", "definitions export --data"])
@pytest.mark.parametrize("prefix", ["", "minibroker+"])
def test_url_is_accepted_in_place_of_a_path(run, command, prefix):
    assert "jobs" in "".join(run.plain(*command.split(), prefix + run.url))
    run.plain(*command.split(), f"{prefix}file://", status=2)
    assert "does not name a directory" in run.errors


@pytest.mark.integration
def test_a_closed_directory_accepts_nothing_that_it_would_lose_at_once(run, directory):
    for command in ("declare queue copies --transient", "publish jobs x --transient"):
        run(*command.split(), status=1)
        assert "no program has the data directory open" in run.errors
    with Connection(f"{directory.as_uri()}?shared=true") as application:
        application.channel().queue_declare("copies", durable=False, auto_delete=False)
        run("publish", "copies", "x", "--transient")
        assert run("copy", "jobs", "copies") == ["1 copied"]
    run("move", "jobs", "copies", status=1)  # its broker process has not exited yet
    assert bodies(run) == ["hello"]
