"""A background broker keeps working after the environment that has started it is deleted."""

import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from contextlib import ExitStack
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from minibroker import Broker
from minibroker.broker import preloading
from minibroker.cli import main
from minibroker.container.project.lookup import locate
from minibroker.shared import connecting, handshake
from minibroker_client import Connection, JobClient

from ..support.waiting import TIMEOUT, wait_until
from .processes import PROJECT, broker_pid, is_running, posix_only

pytestmark = [pytest.mark.integration, posix_only]
HOLD = """
import sys
from minibroker_client import Connection
with Connection(sys.argv[1]).connect():
    print(flush=True)
    sys.stdin.read()
"""


def environment():
    return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}


@pytest.fixture
def release(tmp_path):
    """Return a virtual environment with links to this one's packages."""
    venv.create(root := tmp_path / "release", symlinks=True)
    [packages] = root.glob("lib/*/site-packages")
    own = {each.name: each for each in Path(sysconfig.get_path("purelib")).iterdir()}
    own |= {"minibroker": PROJECT / "minibroker"}
    own |= {"minibroker_client": PROJECT / "client/minibroker_client"}
    for name, target in own.items():
        if not name.endswith(".pth"):
            (packages / name).symlink_to(target)
    return root


def use_features(url, capfd, *option):
    """Use features that a broker imports on demand, and return the output of the commands."""
    with JobClient(url) as client:
        for codec in "lz4", "zstd", "brotli":
            client.send("jobs", f"{codec} " * 20, compression=codec)
        client.send("jobs", "later", delay=3600)
        client.send("large", os.urandom(1 << 20))
    for line in (
        "status", "queues", "jobs jobs", "delayed jobs", "peek jobs", "copy jobs large",
        "declare policy limit ^(a|b)+c{2}$ --set max-length=5",
        "declare user bob --password secret", "definitions export",
    ):  # fmt: skip
        assert main([*line.split(), *option]) == 0, capfd.readouterr().err
    output = capfd.readouterr().out
    assert all(f"{each} {each}" in output for each in ("lz4", "zstd", "brotli"))


@pytest.mark.parametrize("user", ["the next release", "the same release"])
def test_shared_directorys_broker_outlives_its_environment(release, directory, url, user, capfd):
    command = [release / "bin/python", "-P", "-c", HOLD, url]
    with ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        old = stack.enter_context(subprocess.Popen(command, env=environment(), **pipes))
        old.stdout.readline()
        pid = broker_pid(directory)
        if user == "the next release":
            stack.enter_context(Connection(url)).connect()
        elif sys.platform == "linux":  # the last library that it loads
            wait_until(lambda: "_brotli" in Path(f"/proc/{pid}/maps").read_text())
        else:
            pytest.skip("requires /proc")
        shutil.rmtree(release)
        use_features(url, capfd, "--url", url)
        assert main(["backup", str(directory), str(directory.with_name("copy"))]) == 0
        assert broker_pid(directory) == pid
    wait_until(lambda: not is_running(pid))
    assert not (directory / "shared.log").exists()


def test_projects_broker_outlives_its_environment(release, tmp_path, monkeypatch, capfd):
    (project := tmp_path / "shop").mkdir()
    monkeypatch.chdir(project)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    command = [release / "bin/python", "-m", "minibroker", "up", "-d", "--port=0", "--metrics=0"]
    output = subprocess.check_output(command, env=environment(), text=True, timeout=TIMEOUT)
    lines = dict(each.split(" ", 1) for each in output.splitlines())
    try:
        shutil.rmtree(release)
        use_features(lines["ready"], capfd)
        for path in "", "/page/about.json", "/cli/rabbitmqadmin", "/api/overview", "/api/nodes":
            login = {"authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "accept-encoding": "gzip"}
            with urlopen(Request(lines["management"] + path, headers=login), timeout=TIMEOUT):
                pass
    finally:
        assert main(["down"]) == 0
    assert locate().active.run == {}
    assert "Error" not in Path(lines["log"]).read_text()


@pytest.mark.parametrize("installation", [handshake.INSTALLATION, None, "/another"])
def test_only_a_client_of_another_installation_makes_the_broker_preload(
    directory, monkeypatch, installation
):
    calls = []
    monkeypatch.setattr(preloading, "preload_broker", lambda: calls.append(None))
    with Broker(data=directory) as broker:
        broker.share()
        request = {"service": "broker", "installation": installation}
        connecting.try_request(directory, request, TIMEOUT).close()
    assert len(calls) == (installation == "/another")


def test_broker_that_is_too_late_to_preload_serves_messages_and_explains_its_error(
    directory, url, monkeypatch, capfd
):
    def fail(name):
        raise SyntaxError(f"{name} is being overwritten")

    monkeypatch.setattr(preloading, "preload_broker", preloading.preload_broker.__wrapped__)
    monkeypatch.setattr(preloading, "import_module", fail)
    monkeypatch.setitem(sys.modules, "minibroker.management.directory_api", None)
    with Broker(data=directory) as broker, JobClient(url) as client:
        broker.share()
        request = {"service": "broker", "installation": "/another"}
        connecting.try_request(directory, request, TIMEOUT).close()
        assert main(["queues", "--url", url]) == 2
        assert f"restart the broker, process {os.getpid()}" in capfd.readouterr().err
        client.send("jobs", 1)
