"""`Broker.share`: access control, settings, and the durability of completed calls."""

import asyncio
import os
import pickle
import shutil
import socket
import threading

import pytest

from minibroker import Broker, shared
from minibroker.common.protocol_number import ANNOUNCEMENT
from minibroker.errors import LogLocked
from minibroker.shared import handshake, listener
from minibroker_client import Connection, aio
from minibroker_client.exceptions import NotFound, PublisherBlocked
from minibroker_client.network import shared_directory

from ..support.waiting import TIMEOUT, wait_until
from .processes import each_socket, posix_only, run, shared_files


@pytest.fixture
def broker(directory):
    with Broker(data=directory, fsync="never") as broker:
        broker.share()
        yield broker


def dial(directory):
    if (directory / "shared.port").exists():
        port = int((directory / "shared.port").read_text())
        return socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT)
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(TIMEOUT)
    sock.connect(str(directory / "shared.sock"))
    return sock


def stored(directory, tmp_path):
    """Return the number of messages that a kill at this moment would leave."""
    copy = tmp_path / f"copy{len(list(tmp_path.iterdir()))}"
    shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("*lock", "shared.*", "reserve"))
    with Broker(data=copy) as broker:
        return len(broker.contents.peek("jobs").messages)


@pytest.fixture
def unhurried(directory):
    """Yield a shared broker with no background commits, so that only replies cause writes."""
    with Broker(data=directory, fsync="never") as broker:
        broker._durability.committer.worker.stop()
        broker.share()
        yield broker


@pytest.mark.integration
@pytest.mark.parametrize("options", [{}, {"confirm_publish": True, "confirm_window": 100}])
def test_a_returned_call_has_reached_the_kernel(unhurried, directory, url, tmp_path, options):
    with Connection(url, transport_options={"fsync": "never", **options}) as connection:
        queue = connection.SimpleQueue("jobs")
        for number in range(3):
            queue.put(number)
        assert stored(directory, tmp_path) == 3
        queue.get_nowait().ack()
        assert stored(directory, tmp_path) == 2
        queue.get_nowait().reject()
        assert stored(directory, tmp_path) == 1
        connection.default_channel.get("jobs", no_ack=True)
        assert stored(directory, tmp_path) == 0


@pytest.mark.integration
def test_an_awaited_call_has_reached_the_kernel(unhurried, directory, url, tmp_path):
    async def main():
        async with aio.connect(url, transport_options={"fsync": "never"}) as connection:
            channel = await connection.channel(confirm=False)
            await channel.declare_queue("jobs", durable=True)
            for number in range(2):
                await channel.default_exchange.publish(number, routing_key="jobs")
            assert stored(directory, tmp_path) == 2
            await (await channel.get("jobs")).ack()
            assert stored(directory, tmp_path) == 1
            async with (await channel.get("jobs")).process():
                pass
            assert stored(directory, tmp_path) == 0

    asyncio.run(main())


def test_a_publish_raises_its_own_error(broker, url):
    with Connection(url) as connection, pytest.raises(NotFound):
        connection.default_channel.publish("missing", "", b"")


@pytest.mark.parametrize("confirm", [False, True])
def test_a_blocked_publish_raises_the_reason(directory, url, monkeypatch, confirm):
    with Broker(data=directory, memory_limit=1000) as broker:
        broker.share()
        with Connection(url, transport_options={"confirm_publish": confirm}) as connection:
            queue = connection.SimpleQueue("jobs")
            queue.put(bytes(2000), delivery_mode=1)
            monkeypatch.setattr(shared_directory, "BLOCKED_TIMEOUT", 0.02)
            with pytest.raises(PublisherBlocked, match="low on memory"):
                queue.put(1)
            broker.contents.delete(
                "jobs", [each.number for each in broker.contents.peek("jobs").messages]
            )


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_connection_gets_a_stronger_fsync_policy(broker, directory, url, is_shared):
    if not is_shared:
        broker.close()
        url = url.partition("?")[0]
    with Connection(f"{url}{'&' if is_shared else '?'}fsync=never").connect() as first:
        if not is_shared:
            broker = first._engine.transport_connection.inner._broker_ref
        writer = broker._durability._writer
        assert not writer.policy.always
        Connection(url).connect().close()
        Connection(url, transport_options={"fsync": "never"}).connect().close()
        assert writer.policy.always


def test_clients_need_no_user_or_password(broker, url):
    broker.add_user("admin", password="secret")
    with Connection(url) as connection:
        queue = connection.SimpleQueue("jobs")
        queue.put(1, user_id="guest")
        assert queue.get_nowait().payload == 1


def test_copies_of_a_connection_stay_shared(broker, url):
    url = url.partition("&")[0]  # `as_uri` omits other options
    connection = Connection(url)
    assert connection.as_uri() == url
    for copy in (connection.clone(), pickle.loads(pickle.dumps(connection))):
        with copy:
            assert copy.connect().as_uri() == url


@pytest.mark.parametrize(("value", "expected"), [("1", True), ("True", True), ("no", False)])
def test_the_option_is_a_boolean(value, expected):
    for query in (f"shared={value}", f"fsync=never&shared={value}"):
        assert Connection(f"file:queue?{query}").parameters.is_shared_directory is expected


@pytest.mark.parametrize(
    ("query", "text"), [("shared=maybe", "true or false"), ("share=1", "shared")]
)
def test_a_mistyped_option_is_rejected(query, text):
    with pytest.raises(ValueError, match=text):
        Connection(f"file:queue?{query}")


@each_socket
def test_closing_removes_the_address(broker, directory):
    broker.share()
    assert len(shared_files(directory)) == 2
    broker.close()
    assert shared_files(directory) == ["shared.lock"]
    shared.ServingLock(directory).release()


def test_only_a_data_directory_can_be_shared():
    with Broker() as broker, pytest.raises(ValueError, match="data directory"):
        broker.share()


@pytest.mark.integration
def test_an_application_is_not_stopped_by_another_process(broker, directory):
    code = """import sys, minibroker.errors, minibroker.shared as shared
print(shared.stop_if_idle(sys.argv[1]))
try: shared.take_over(sys.argv[1])
except minibroker.errors.LogLocked as error: print(error.process)"""
    assert run("-c", code, directory).split() == ["False", str(os.getpid())]
    with pytest.raises(LogLocked):
        shared.take_over(directory)


@each_socket
@pytest.mark.parametrize("sent", [b'{"service": "broker"}\n', b"AMQP\0\0\x09\1\n"])
def test_a_client_without_a_proof_is_rejected(broker, directory, sent):
    with dial(directory) as sock, sock.makefile("rb") as replies:
        replies.readline()
        sock.sendall(sent)
        assert "write access" in handshake.decode(replies.readline())["error"]
        assert replies.read() == b""


def test_the_proof_of_a_client_that_died_is_removed(broker, directory):
    with dial(directory) as sock, sock.makefile("rb") as replies:
        challenge = handshake.decode(replies.readline())["challenge"]
        proof = handshake.proof_path(directory, challenge, sock.getpeername())
        proof.touch()
    wait_until(lambda: not proof.exists())


def test_silent_clients_do_not_lock_others_out(broker, directory, monkeypatch):
    monkeypatch.setattr(listener, "MAX_HANDSHAKES", 1)
    with dial(directory) as silent, silent.makefile("rb") as replies:
        replies.readline()
        shared.connect(directory).close()
        assert replies.read() == b""


@pytest.mark.integration
@posix_only
@each_socket
@pytest.mark.parametrize(("mode", "expected"), [(0o755, "denied"), (0o777, "connected")])
def test_only_users_with_write_access_can_connect(broker, directory, mode, expected):
    if os.geteuid():
        pytest.skip("only root can act as another user")
    directory.parent.chmod(0o755)
    directory.chmod(mode)
    code = """import os, sys, encodings.idna, minibroker.shared
os.setgid(65534); os.setuid(65534)
try: minibroker.shared.connect(sys.argv[1], timeout=60).close(); print("connected")
except PermissionError: print("denied")"""
    assert run("-c", code, directory).strip() == expected


def test_a_program_on_a_stale_port_is_not_trusted(directory):
    directory.mkdir()

    def pretend():
        sock, _ = impostor.accept()
        with sock:
            sock.sendall(handshake.encode({"challenge": "0" * 32, **ANNOUNCEMENT}))
            sock.recv(1000)
            sock.sendall(handshake.encode({}))

    with socket.create_server(("127.0.0.1", 0)) as impostor:
        thread = threading.Thread(target=pretend)
        thread.start()
        with (
            socket.create_connection(impostor.getsockname()) as sock,
            pytest.raises(ConnectionError, match="does not serve"),
        ):
            handshake.perform(sock, directory, {"service": "broker"})
        thread.join()
    assert shared_files(directory) == []
