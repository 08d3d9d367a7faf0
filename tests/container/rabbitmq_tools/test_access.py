"""Only a process that may write a node's directory can use the tools' access."""

from __future__ import annotations

import os
import stat
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from minibroker.shared import connecting, handshake

from ...node.failed_start import startup_error
from ...support.platforms import requires
from ...support.servers.serve import ServeProcess


@pytest.mark.integration
@pytest.mark.parametrize("service", ["http", "broker"])
@pytest.mark.parametrize("folder", ["ctl", "long" * 25], ids=["unix socket", "tcp"])
def test_a_client_without_the_proof_of_access_is_rejected(request, folder, service):
    parent = request.getfixturevalue("short_tmp_path" if folder == "ctl" else "tmp_path")
    tools = request.getfixturevalue("tools")  # stops the node before its directory is removed
    tools.directory = parent / folder
    tools.serve()
    with (
        connecting._dial(tools.directory / "node-rabbit", 30) as sock,
        sock.makefile("rb") as lines,
    ):
        lines.readline()
        sock.sendall(handshake.encode({"service": service}))
        assert handshake.decode(lines.readline())["type"] == "PermissionError"
        assert lines.read() == b""
    tools.ok("list_users")


@pytest.mark.integration
@requires("POSIX permissions")
def test_the_directory_of_a_node_is_private(tools):
    (tools.directory / "node-rabbit").mkdir(0o755, parents=True)
    tools.serve("--user", "app:secret", "--parent-pid", str(os.getpid()))
    assert stat.S_IMODE((tools.directory / "node-rabbit").stat().st_mode) == 0o700


@pytest.mark.integration
def test_the_http_api_still_requires_a_login(tools):
    served = tools.serve("--management", "0")
    tools.ok("list_users")
    with pytest.raises(HTTPError, match="401") as caught:
        urlopen(f"{served.stdout.readline().split()[1]}/api/users", timeout=30)
    caught.value.close()


@pytest.mark.integration
def test_two_nodes_need_different_names(tools):
    tools.serve()
    assert "RABBITMQ_NODENAME" in startup_error("--ctl-dir", str(tools.directory))
    tools.serve(RABBITMQ_NODENAME="second@elsewhere")
    tools.ok("-n second@elsewhere add_vhost second")
    assert tools.rows("list_vhosts") == ["/"]


def test_an_unusable_directory_stops_the_start(tmp_path):
    (tmp_path / "file").touch()
    assert "--ctl-dir" in startup_error("--ctl-dir", str(tmp_path / "file" / "ctl"))


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize(
    ("options", "is_shown"),
    [((), True), (("--user", "app:x"), False), (("--user", "guest:x"), False)],
)
def test_the_log_shows_the_web_ui_and_only_the_default_login(options, is_shown):
    with ServeProcess(*options) as served:
        _, log = served.shut_down()
    assert "management http://127.0.0.1:" in log
    assert ("default login: guest/guest" in log) == is_shown
