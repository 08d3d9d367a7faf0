"""Runs the examples of docs/server/ that start a broker, and the commands that follow them.

A session begins with `minibroker serve`, `up` or `run`, and has the page's commands up to the next
of those. It runs in a directory with the page's files, on free loopback ports.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker.admin.projects import all_projects
from minibroker.container.project import control

from ..interop.languages.languages import install_node_packages
from ..support.installed import require_command, require_external, require_module
from ..support.platforms import requires
from ..support.ports import free_ports
from ..support.servers.process import ServerProcess
from ..support.waiting import TIMEOUT, wait_until
from .manual import Example, example, examples, guides, write_files
from .test_shell_blocks import commands_of, matches

pytestmark = [pytest.mark.integration, requires("POSIX shell")]

THIS_TEST = "tests/docs/test_server_guide.py"
PORTS = 1883, 5671, 5672, 5673, 15671, 15672, 15673, 15674, 15675, 15691, 15692, 15693, 61613
STARTS_BROKER = re.compile(r"\bminibroker (serve|up|run)\b")
RUNS_UNTIL_STOPPED = re.compile(r"\bminibroker (serve|page|up(?! -d))\b")
REPLACEMENTS = {
    "--host '*'": "--host localhost",
    'host = "*"': 'host = "localhost"',
    "/var/lib/": "{folder}/",
    "/etc/minibroker/": "{folder}/",
    "minibroker logs -f": "minibroker logs",
    "minibroker tail": "minibroker tail --no-follow",
}
DEFINITIONS = '{"queues": [{"name": "orders", "vhost": "/", "durable": true}]}'
OTHER_FILES = {
    "command-line": {"shop.json": DEFINITIONS},
    "compose": {"test_shop.py": "def test_nothing(): pass\n"},
    "running": {
        "definitions.json": DEFINITIONS,
        "dev.env": "TAG=4.2\n",
        "docker/compose.dev.yaml": "services: {rabbitmq: {image: 'rabbitmq:${TAG}'}}\n",
        "rabbitmq/rabbitmq.conf": "heartbeat = 30\n",
    },
}
"""The files that a page names but does not show."""
EXTERNAL_PYTHON = {"python send.py": "rabbitmq-amqp", "python receive.py": "proton"}
CLIENTS = {
    "--tls-key server.key\n": "python connect.py",
    "--tls-ca": "python till.py",
    "--web-mqtt-port": "node publish.mjs",
}
"""For a part of a start command, the page's program that then connects."""


class Session(NamedTuple):
    """The commands of one session, each with the output that the page shows."""

    page: str
    commands: list[tuple[str, str]]


def shell_commands(block: Example) -> list[tuple[str, str]]:
    if block.language == "console":
        return commands_of(block)
    return [(line, "") for line in re.findall(r"(?:.*\\\n)*.+\n", block.text)]


def sessions_of(page: str) -> list[Session]:
    sessions: list[Session] = []
    for block in examples(page):
        if THIS_TEST not in block.marked("tested by") or block.file:
            continue
        if not sessions or STARTS_BROKER.search(block.text):
            sessions.append(Session(page, []))
        for command, output in shell_commands(block):
            so_far = "".join(earlier for earlier, _ in sessions[-1].commands)
            if STARTS_BROKER.search(command) and STARTS_BROKER.search(so_far):
                sessions.append(Session(page, []))
            sessions[-1].commands.append((command, output))
        sessions[-1].commands.extend((CLIENTS[part], "") for part in CLIENTS if part in block.text)
    return sessions


SESSIONS = {
    f"{Path(page).stem}-{number}": session
    for page in guides()
    if page.startswith("docs/server/")
    for number, session in enumerate(sessions_of(page), start=1)
}


class Terminal(ExitStack):
    """Runs commands in the working directory, and stops the brokers that they start."""

    def __init__(self) -> None:
        super().__init__()
        self.ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
        self.ready_file = Path("ready.json").resolve()
        self.variables = {"MINIBROKER_URL": "memory://no-server"}  # never the default port
        self.callback(self._stop_projects)

    def for_broker(self, text: str) -> str:
        """Replace hosts and paths. The broker's ports are changed by `--map-port`."""
        for shown, used in REPLACEMENTS.items():
            text = text.replace(shown, used.format(folder=Path.cwd()))
        return text

    def for_client(self, text: str) -> str:
        """Replace hosts, paths and ports."""
        ports = rf"\b({'|'.join(map(str, PORTS))})\b"
        return re.sub(ports, lambda port: str(self.ports[int(port[0])]), self.for_broker(text))

    def run(self, command: str, expected: str = "") -> None:
        """Run a command, or start it if it runs until it is stopped, and check its output."""
        start = STARTS_BROKER.search(command)
        script = self._start_script(command) if start else self._client_script(command)
        expected = self.for_client(expected)
        if RUNS_UNTIL_STOPPED.search(command):
            output = self._launch(script, lines=max(1, expected.count("\n")))
        else:
            output = self._complete(script)
        assert not expected or matches(expected, output), f"{command}{output}"
        if start and start[1] != "run":
            self._use_broker(is_project=start[1] == "up")

    def _start_script(self, command: str) -> str:
        options = [f"--map-port {used}:{shown}" for shown, used in self.ports.items()]
        options.append("--map-host localhost")
        if "minibroker run" not in command:
            options.append(f"--ready-file {shlex.quote(str(self.ready_file))}")
        return STARTS_BROKER.sub(rf"\g<0> {' '.join(options)}", self.for_broker(command))

    def _client_script(self, command: str) -> str:
        program = command.split(maxsplit=1)[0]
        assert not program.startswith("rabbitmq"), "this could run a tool of an installed RabbitMQ"
        if program in ("curl", "mosquitto_pub", "mosquitto_sub", "openssl"):
            require_command(program)
        if program == "node":
            Path("node_modules").symlink_to(install_node_packages() / "node_modules")
        if environment := EXTERNAL_PYTHON.get(command.strip()):
            python = require_external(environment, "bin/python")
            command = command.replace("python", shlex.quote(str(python)), 1)
        return self.for_client(command)

    def _launch(self, script: str, lines: int) -> str:
        command = ["bash", "-c", f"exec env {script}"]
        process = self.enter_context(ServerProcess(command, None, os.environ | self.variables))
        self.callback(process.stop)
        output = "".join(process.stdout.readline() for _ in range(lines))
        assert "://" in output, process.written()
        return output

    def _complete(self, script: str) -> str:
        done = subprocess.run(
            ["bash", "-c", script],
            env=os.environ | self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
        assert done.returncode == 0, f"{script}{done.stdout}{done.stderr}"
        return done.stdout

    def _use_broker(self, is_project: bool) -> None:
        wait_until(self.ready_file.exists)
        ready = json.loads(self.ready_file.read_text(encoding="utf-8"))
        urls = [*ready["urls"], ready["management"], ready["metrics"]]
        assert {urlsplit(url).hostname for url in urls if url} <= {"127.0.0.1", "::1"}
        assert {port for ports in ready["ports"].values() for port in ports} <= {
            *self.ports.values()
        }
        self.variables = {"RABBITMQ_MANAGEMENT_URL": ready["management"]}
        if not is_project:
            self.variables["MINIBROKER_URL"] = ready["management"]

    def _stop_projects(self) -> None:
        for project in all_projects():
            control.stop(project)[0].release()


@pytest.fixture
def terminal(tmp_path, monkeypatch):
    require_module("starlette")
    for name in list(os.environ):
        if name.startswith(("COMPOSE_", "MINIBROKER_URL", "PYTEST_", "RABBITMQ")):
            monkeypatch.delenv(name)
    (folder := tmp_path / "project").mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    with Terminal() as terminal:
        yield terminal


def provide_files(page: str, terminal: Terminal) -> None:
    name = Path(page).stem
    write_files(page, Path.cwd())
    for path in (Path(block.file) for block in examples(page) if block.file):
        adapt = terminal.for_client if path.suffix in (".py", ".mjs") else terminal.for_broker
        path.write_text(adapt(path.read_text(encoding="utf-8")), encoding="utf-8")
    for file, text in OTHER_FILES.get(name, {}).items():
        Path(file).parent.mkdir(exist_ok=True)
        Path(file).write_text(text, encoding="utf-8")
    if name in ("configuration", "tls"):
        provide_certificates(terminal)
    if name == "command-line":
        with Broker(data="shop") as broker, broker.connect() as connection:
            connection.channel().declare_queue("orders", durable=True)


def provide_certificates(terminal: Terminal) -> None:
    terminal.run(example("docs/server/tls.md", "openssl req").partition("minibroker")[0])
    with Path("server.pem").open("ab") as certificate:  # for the examples without `tls-key`
        certificate.write(Path("server.key").read_bytes())
    authority = require_module("trustme").CA()
    authority.cert_pem.write_to_path("clients.pem")
    client = authority.issue_cert("till-7.test", common_name="till-7")
    client.cert_chain_pems[0].write_to_path("till-7.pem")
    client.private_key_pem.write_to_path("till-7.key")


@pytest.mark.sample("amqp-1-0-1", "compose-1", "mqtt-1", "stomp-1", "tls-1")
@pytest.mark.parametrize("name", SESSIONS)
def test_a_documented_broker_starts_and_serves_its_clients(name: str, terminal: Terminal) -> None:
    page, commands = SESSIONS[name]
    provide_files(page, terminal)
    for command, expected in commands:
        terminal.run(command, expected)
