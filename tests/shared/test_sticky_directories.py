"""Several users of a directory in which only a file's owner may delete it."""

import os
import socket
from subprocess import PIPE

import pytest

from minibroker.common.protocol_number import ANNOUNCEMENT
from minibroker.shared import handshake

from ..support.waiting import wait_until
from .processes import each_socket, run, shared_files, start

as_root = pytest.mark.skipif(
    os.name == "nt" or os.geteuid() != 0, reason="only root can act as another user"
)
GROUP = 7000
# The first broker imports all modules, which the other user may not be allowed to read.
PROGRAM = """import os, sys, tempfile, encodings.idna
from minibroker import Broker, shared
directory, role, user, group = sys.argv[1:]
with tempfile.TemporaryDirectory() as other, Broker(data=other, fsync="never") as broker:
    broker.share()
    shared.connect(other, timeout=60).close()
os.setgroups([]); os.setgid(int(group)); os.setuid(int(user)); os.umask(0o077)
shared.connecting.EXCLUSIVE_WAIT = 0
try:
    if role == "connect":
        shared.connect(directory, timeout=60).close()
    else:
        Broker(data=directory).share()
    print("ok", flush=True)
    if role == "serve":
        sys.stdin.read()
except PermissionError as error:
    print(error, flush=True)
os._exit(0)
"""


def create(directory, mode):
    directory.parent.chmod(0o755)
    directory.mkdir()
    os.chown(directory, 0, GROUP)
    directory.chmod(mode)


@pytest.mark.sample(1)
@as_root
@each_socket
@pytest.mark.integration
def test_only_users_with_write_access_can_connect(directory):
    create(directory, 0o1775)
    with start(PROGRAM, directory, "serve", 7001, GROUP, stdin=PIPE) as server:
        assert server.stdout.readline() == "ok\n"
        assert run("-c", PROGRAM, directory, "connect", 7002, GROUP) == "ok\n"
        assert "requires write access" in run("-c", PROGRAM, directory, "connect", 7003, 7003)
        wait_until(lambda: len(shared_files(directory)) == 2)
    assert "belong to another user" in run("-c", PROGRAM, directory, "connect", 7002, GROUP)


@as_root
@pytest.mark.integration
def test_the_stale_address_of_another_user_is_reported(directory):
    create(directory, 0o3770)
    (directory / "shared.port").write_text("1")
    assert "sticky bit" in run("-c", PROGRAM, directory, "share", 7002, GROUP)


def test_the_receipt_of_an_earlier_broker_is_not_trusted(tmp_path):
    client, server = socket.socketpair()
    with client, server:
        proof = handshake.proof_path(tmp_path, "0" * 32, client.getpeername())
        handshake.receipt_path(proof).touch()
        server.sendall(handshake.encode({"challenge": "0" * 32, **ANNOUNCEMENT}))
        with pytest.raises(ConnectionError, match="earlier broker"):
            handshake.perform(client, tmp_path, {"service": "broker"})
