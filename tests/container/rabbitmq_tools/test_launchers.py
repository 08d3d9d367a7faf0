"""The installed files, and `rabbitmq-server`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest

from minibroker.container.rabbitmq_tools.client import NodeClient
from minibroker.container.rabbitmq_tools.errors import NodeDown
from minibroker.container.rabbitmq_tools.launchers import install
from minibroker.container.rabbitmq_tools.nodes import NodeDirectory

from ...support.platforms import WINDOWS, requires
from ...support.ports import reserving
from ...support.raw_client import RawClient
from ...support.waiting import TIMEOUT
from .test_lifecycle import fill

pytestmark = pytest.mark.integration
MINIMAL_ENVIRONMENT = {name: os.environ[name] for name in ("SYSTEMROOT",) if name in os.environ}
"""The smallest environment in which Python runs."""


@contextmanager
def child(*command, **variables):
    with subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=MINIMAL_ENVIRONMENT | variables,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def parent(tools, tmp_path):
    """Yield a process whose exit stops the brokers, and install the tools for it."""
    tools.directory = tmp_path / ("a b'c&é" if WINDOWS else "a b'\"$c\\é")
    with child(sys.executable, "-c", "input()") as process:
        install(tools.directory, process.pid)
        yield process


def path_of(tools, name):
    return tools.directory / (f"{name}.bat" if WINDOWS else name)


def launch(tools, name, *arguments, **variables):
    return subprocess.run(
        [path_of(tools, name), *arguments],
        env=MINIMAL_ENVIRONMENT | variables,
        capture_output=True,
        encoding="utf-8",
        check=False,
        timeout=TIMEOUT,
    )


def status(tools, node="rabbit"):
    return json.loads(tools.ok(f"-n {node} status --formatter json"))


def test_installing_imports_little():
    program = "import sys, minibroker.cli.rabbitmq_tools.__main__; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"asyncio", "ssl", "minibroker.broker"} & set(modules)


def test_launchers_ignore_the_environment_and_the_working_directory(
    tools, parent, tmp_path, monkeypatch
):
    (tmp_path / "json.py").write_text("raise SystemExit(99)")
    monkeypatch.chdir(tmp_path)
    result = launch(tools, "rabbitmqctl", "version", PYTHONPATH=str(tmp_path), PYTHONHOME="/none")
    assert (result.returncode, result.stdout[:2]) == (0, "4.")
    assert launch(tools, "rabbitmq-diagnostics", "-q", "ping").returncode == 69


def test_several_nodes_run_at_once_and_exit_with_the_parent(tools, parent, tmp_path):
    common = {"RABBITMQ_NODE_PORT": "0", "RABBITMQ_MNESIA_BASE": str(tmp_path / "mnesia")}
    pid_file = tmp_path / "run" / "a.pid"
    detached = {**common, "RABBITMQ_NODENAME": "a", "RABBITMQ_PID_FILE": str(pid_file)}
    assert launch(tools, "rabbitmq-server", "-detached", **detached).returncode == 0
    assert int(pid_file.read_text()) == status(tools, "a")["pid"]
    with child(path_of(tools, "rabbitmq-server"), RABBITMQ_NODENAME="b", **common) as server:
        port = int(server.stdout.readline().rpartition(":")[2])
        with RawClient.login(port):
            listed = launch(tools, "rabbitmqctl", "-s", "list_connections", RABBITMQ_NODENAME="b")
        assert listed.stdout.startswith("guest\t")
        assert len(list((tmp_path / "mnesia").iterdir())) == 2
        parent.kill()
        parent.wait()
        assert server.wait(TIMEOUT) == 0
    with suppress(NodeDown):
        node = NodeClient(NodeDirectory(str(tools.directory), "a"), 100)
        node.perform("describe", until_exit=True)
    assert tools.run("-n a ping").status == 69


def test_a_running_node_is_used_and_comes_back_with_its_options(tools, parent):
    served = tools.serve("--parent-pid", str(parent.pid), "--user", "app:secret")
    tools.ok("plugins enable rabbitmq_web_mqtt", "plugins disable rabbitmq_prometheus")
    before = tools.ports()
    del before["http/prometheus"]
    assert launch(tools, "rabbitmq-server", "-detached").returncode == 0
    with child(path_of(tools, "rabbitmq-server")) as server:
        assert server.stdout.readline() == "Server startup complete\n"
        assert status(tools)["pid"] == served.pid
        tools.ok("stop_app")
        with reserving(*before.values()):
            tools.ok("shutdown")
            assert server.wait(TIMEOUT) == 0
            assert launch(tools, "rabbitmq-server", "-detached").returncode == 0
    assert tools.ports() == before
    tools.ok("authenticate_user app secret", "stop")


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["run", "test", "serve"])
def test_an_in_memory_node_keeps_its_durable_state_over_restarts(tools, parent, kind):
    options = [] if kind == "serve" else ["--parent-pid", str(parent.pid)]
    served = tools.serve("--no-management", *options, *(["--test"] if kind == "test" else []))
    tools.ok("add_user app secret", """set_policy p '^j' '{"max-length": 9}'""")
    fill(served.url)
    for _ in range(2):
        ports = tools.ports()
        tools.ok("stop_app")
        with reserving(*ports.values()):
            tools.ok("stop")
            started = launch(tools, "rabbitmq-server", "-detached", RABBITMQ_NODE_PORT="0")
        assert (started.returncode, started.stderr) == (0, "")
        assert tools.rows("list_queues name messages policy") == ["jobs\t1\tp"]
    tools.ok("authenticate_user app secret", "stop")


@pytest.mark.sample(1)
@requires("SIGTERM")
@pytest.mark.parametrize("ending", ["terminate", "kill"])
def test_after_a_signal_the_state_is_kept_or_its_loss_is_reported(tools, parent, ending):
    served = tools.serve("--parent-pid", str(parent.pid), "--no-management")
    tools.ok("add_vhost shop", "stop_app")
    with reserving(served.port):
        getattr(served.process, ending)()
        served.wait_for_exit()
        assert launch(tools, "rabbitmq-server", "-detached").returncode == 0
    is_reported = "starts empty" in NodeDirectory(str(tools.directory)).log.read_text()
    assert is_reported == ("shop" not in tools.rows("list_vhosts")) == (ending == "kill")
    tools.ok("stop")


@requires("SIGTERM")
def test_a_signal_to_the_server_command_stops_the_running_node(tools, parent):
    served = tools.serve()
    with child(path_of(tools, "rabbitmq-server")) as server:
        server.stdout.readline()
        server.terminate()
        assert server.wait(TIMEOUT) == 0
    assert served.process.wait(TIMEOUT) == 0


def test_a_detached_start_reports_its_failure(tools, parent):
    result = launch(tools, "rabbitmq-server", "-detached", RABBITMQ_NODE_PORT="x")
    assert (result.returncode, "'x'" in result.stderr) == (1, True)
    assert launch(tools, "rabbitmq-server", "-rabbit", "x").returncode == 64


def test_the_version_of_a_stopped_node_accepts_the_short_name_of_a_profile(tools, parent):
    result = launch(tools, "rabbitmqctl", "version", MINIBROKER_PROFILE="4.3")
    assert result.stdout.startswith("4.3.")
