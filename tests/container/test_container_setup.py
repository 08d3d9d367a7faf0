"""A whole container under `minibroker run` and `minibroker serve`."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from minibroker.cli import make_parser
from minibroker.cli.run.exploration import _command_for
from minibroker.container.description import Container, Mount, Script
from minibroker.container.rabbitmq_tools.main import main as tool
from minibroker.container.server_process import ServerProcess
from minibroker.container.setup.option_values import parse_scripts
from minibroker.container.setup.sequence import running_broker

from ..cli.test_run import posix, run
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT, wait_until

pytestmark = posix
SERVE = [sys.executable, "-m", "minibroker", "serve", "--port=0"]
MAIN = b"""set -e
echo "default_vhost = $NAME" > /etc/rabbitmq/rabbitmq.conf
exec docker-entrypoint.sh rabbitmq-server
"""
CLIENT = """set -e
V=/app
rabbitmqctl -n bunny@mq add_user $V Admin@mq
rabbitmqadmin -H mq -P 15672 -u ann -p $PASSWORD -V $V declare queue name=$(cat name)
printf '{"tags": "%s"}' $V | curl -fsu ann:$PASSWORD -X PUT -d @- http://mq:15672/api/vhosts/b
"""


@pytest.mark.integration
@pytest.mark.skipif(not shutil.which("curl"), reason="requires curl")
def test_a_container_and_its_init_container_set_the_broker_up(tmp_path, monkeypatch):
    monkeypatch.setenv("RABBITMQ_DEFAULT_VHOST", "of-the-host")
    variables = {"RABBITMQ_DEFAULT_USER": "ann", "RABBITMQ_DEFAULT_PASS": "/app", "NAME": "/app"}
    variables |= {"RABBITMQ_NODENAME": "bunny@mq", "PATH": "/srv/none", "MINIBROKER_PORT": "x"}
    own = {"PASSWORD": "/app"}, (Mount(b"jobs", "/app/name"), Mount(tmp_path, "/app")), "/app"
    scripts = [Script("b", ("sh", "-c", CLIENT), "client", *own), Script("a", ("/start",), "main")]
    mounts = [Mount(MAIN, "/start"), Mount(tmp_path, "/app")]
    container = Container(mounts, variables, ["mq"], scripts, is_complete=True)
    given = vars(make_parser().parse_args(["run", "--map-port=0:15672", "--port=0"]))
    check = "rabbitmqctl -s authenticate_user /app Admin@mq; rabbitmqctl -s list_vhosts name tags"
    with ServerProcess() as server, running_broker(server, given, container) as found:
        done = subprocess.run(["sh", "-c", check], env=found, capture_output=True, check=False)
    assert done.stdout.split() == b"Success /app [] b [/app]".split(), done.stderr
    assert "NAME" not in found
    assert not list(tmp_path.iterdir())


@contextmanager
def served(tmp_path, *options):
    (temporary := tmp_path / "tmp").mkdir()
    with subprocess.Popen(
        [*SERVE, "--ready-file=ready", *options],
        env=environment(TMPDIR=str(temporary)),
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
    assert not [*temporary.iterdir(), *tmp_path.glob("ready")]


@pytest.mark.integration
def test_serve_is_ready_after_the_scripts_and_follows_signals(tmp_path):
    with served(tmp_path, "--init=test ! -e ready && touch done", "--mqtt=0") as process:
        line = process.stdout.readline()
        ready = json.loads((tmp_path / "ready").read_text())
        assert (line, ready["pid"]) == (f"ready {ready['url']}\n", process.pid)
        assert process.stdout.readline() == f"mqtt {ready['mqtt']}\n"
        assert (tmp_path / "done").exists()
        process.send_signal(signal.SIGHUP)
        assert any("reloaded users" in each for each in process.stderr)
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT) == 0


@pytest.mark.full
@pytest.mark.integration
@pytest.mark.parametrize("option", ["--init=exit 1", "--ctl-dir=a", "--definitions=absent"])
def test_serve_fails_with_status_2(tmp_path, option):
    with served(tmp_path, "--service=mq", option) as process:
        assert (process.wait(TIMEOUT), process.stdout.read()) == (2, "")


@pytest.mark.full
@pytest.mark.integration
def test_serve_ends_a_script_when_its_parent_exits(tmp_path):
    script = "--init=echo $$ > new; mv new pid; exec sleep 500"
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as parent,
        served(tmp_path, script, f"--parent-pid={parent.pid}") as process,
    ):
        wait_until((tmp_path / "pid").exists)
        parent.communicate()
        assert (process.wait(TIMEOUT), process.stdout.read()) == (0, "")
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


@pytest.mark.full
@pytest.mark.integration
def test_exported_definitions_are_private(tmp_path):
    exports = [
        "rabbitmqctl export_definitions 0",
        "rabbitmqadmin export 1",
        "rabbitmqadmin definitions export --file 2",
        f"'{sys.executable}' -m minibroker definitions export 3",
    ]
    for name in "013":
        (tmp_path / name).write_text("x" * 10_000)
    done = run("sh", "-ec", ";".join(exports), cwd=tmp_path)
    for file in (tmp_path / name for name in "0123"):
        assert file.stat().st_mode & 0o777 == 0o600, done.stderr
        assert "users" in json.loads(file.read_text())


@pytest.mark.parametrize(
    "line",
    [
        "rabbitmqctl add_user a hunter2 extra",
        "rabbitmqctl add_user a --hunter2",
        "rabbitmqctl add_usr a hunter2",
        "rabbitmq-server -setcookie hunter2 -rabbit default_pass hunter2",
        "rabbitmqadmin --passwort=hunter2 list users",
        "rabbitmqadmin declare password=hunter2",
        "rabbitmqadmin declare user name=a passwort=hunter2",
        "rabbitmqadmin users declare --name a hunter2",
        "rabbitmqadmin -U http://a:hunter2/b@localhost list users",
        "PASSWORD=hunter2 ./init.sh",
    ],
)
def test_errors_and_suggested_commands_have_no_password(tmp_path, capsys, line):
    name, *arguments = line.split()
    if name.startswith("rabbitmq"):
        assert tool(name, arguments, str(tmp_path), os.getpid())
    (script,) = parse_scripts([f"{line}; false"])
    secrets = "--user=a:hunter2", "--tls-password=hunter2", "--anonymous-password=hunter2"
    given = vars(make_parser().parse_args(["run", *secrets, "--init", line]))
    suggested = "" if "add_usr" in line else _command_for(given, ["true"], "case")
    assert "hunter2" not in f"{capsys.readouterr()} {script.name} {suggested}"
