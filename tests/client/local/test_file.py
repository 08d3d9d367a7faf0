"""`file://`: brokers shared by data directory. The contract suite covers the rest."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.storage.segments import filesystem
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection, Consumer, Exchange, Producer, Queue, exceptions
from minibroker_client.local.file import directories

from ...support.platforms import WINDOWS, requires

if TYPE_CHECKING:
    from pathlib import Path

mail = Queue("mail", Exchange("letters", type="topic"), routing_key="letter.#")


def test_published_messages_survive_reopening_the_directory(tmp_path: Path) -> None:
    url = f"file://{tmp_path}"
    with Connection(url) as connection:
        Producer(connection).publish(
            {"to": "Ada"}, exchange=mail.exchange, routing_key="letter.first", declare=[mail]
        )
    assert directories.names() == []
    received: list[object] = []
    with Connection(url) as connection:

        def handle(body: object, message: object) -> None:
            received.append(body)
            message.ack()  # type: ignore[attr-defined]  # Kombu's callbacks are not typed

        with Consumer(connection, mail, callbacks=[handle]):
            connection.drain_events(timeout=1)
    assert received == [{"to": "Ada"}]
    with Connection(url) as connection:
        assert (
            connection.default_channel._usable_transport.call(
                QueueDeclare("mail", passive=True)
            ).message_count
            == 0
        )


@pytest.mark.integration
def test_a_publish_with_confirms_returns_when_the_message_is_on_the_disk(tmp_path: Path) -> None:
    script = f"""
import os
from minibroker_client import Connection, Producer, Queue
connection = Connection("file://{tmp_path}", transport_options={{"confirm_publish": True}})
producer = Producer(connection)
for number in range(3):
    producer.publish(str(number), routing_key="q", declare=[Queue("q")])
os._exit(9)
"""
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 9
    with Broker(data=tmp_path) as broker:
        assert broker.vhosts["/"].queues["q"].message_count == 3


@requires("symbolic links for unprivileged users")
def test_connections_of_one_process_share_the_broker_of_a_directory(tmp_path: Path) -> None:
    link = tmp_path / "link"
    directory = tmp_path / "data"
    with Connection(f"file://{directory}") as one:
        one.connect()
        link.symlink_to(directory)
        with Connection(f"file://{link}") as other:
            one.default_channel._usable_transport.call(QueueDeclare("q"))
            assert (
                other.default_channel._usable_transport.call(QueueDeclare("q", passive=True)).queue
                == "q"
            )
            assert directories.names() == [os.path.realpath(directory)]
    assert directories.names() == []


def test_a_directory_that_is_open_elsewhere_is_rejected_with_the_process_id(tmp_path: Path) -> None:
    with (
        Broker(data=tmp_path),
        Connection(f"file://{tmp_path}") as connection,
        pytest.raises(exceptions.OperationalError, match=f"this process \\({os.getpid()}\\)"),
    ):
        connection.connect()


def test_transport_options_configure_the_storage(tmp_path: Path) -> None:
    options = {"fsync": "sometimes"}
    with (
        Connection(f"file://{tmp_path}", transport_options=options) as connection,
        pytest.raises(ValueError, match="not 'sometimes'"),
    ):
        connection.connect()
    assert directories.names() == []


def test_a_url_without_a_directory_or_with_a_host_is_rejected() -> None:
    with (
        Connection("file://") as connection,
        pytest.raises(ValueError, match="requires a directory"),
    ):
        connection.connect()
    with pytest.raises(ValueError, match="names a host: use file:///var/lib"):
        Connection("file://var/lib")


def test_a_file_url_round_trips() -> None:
    url = "file:///C:/a%20b/c" if WINDOWS else "file:///a%20b/c"
    assert Connection(url).as_uri() == url


@pytest.mark.integration
@pytest.mark.parametrize("window", [0, 10], ids=["confirm_timeout", "wait_for_confirms"])
def test_waiting_for_a_confirm_times_out_while_fsync_stalls(tmp_path, monkeypatch, window):
    options = {"confirm_publish": True, **({"confirm_window": window} if window else {})}
    disk_responds = threading.Event()
    with Connection(f"file://{tmp_path}", transport_options=options) as connection:
        producer = Producer(connection, routing_key="q")
        producer.publish("before", declare=[Queue("q")])
        connection.wait_for_confirms()

        def publish_and_wait(timeout):
            producer.publish("body", confirm_timeout=None if window else timeout)
            connection.wait_for_confirms(timeout=timeout)

        sync = (os, "fsync") if WINDOWS else (filesystem, "_sync_data")
        monkeypatch.setattr(*sync, lambda _: disk_responds.wait(10))
        try:
            for _ in range(2):  # the second time, the commit thread is already stalled
                with pytest.raises(TimeoutError):
                    publish_and_wait(0.05)
        finally:
            disk_responds.set()
        publish_and_wait(60)
        assert connection.default_channel.queue_declare("q", passive=True).message_count == 4


@pytest.mark.integration
@pytest.mark.parametrize("query", ["", "?shared=true"], ids=["in process", "shared"])
def test_by_default_only_wait_for_confirms_waits_for_the_disk(tmp_path, monkeypatch, query):
    disk_responds = threading.Event()
    with Broker(data=tmp_path) as broker:
        broker.share()
        with Connection(tmp_path.as_uri() + query if query else broker) as connection:
            queue = connection.SimpleQueue("q")
            connection.wait_for_confirms()
            sync = (os, "fsync") if WINDOWS else (filesystem, "_sync_data")
            monkeypatch.setattr(*sync, lambda _: disk_responds.wait(10))
            try:
                queue.put("body")
                with pytest.raises(TimeoutError):
                    connection.wait_for_confirms(timeout=0.05)
            finally:
                disk_responds.set()
            connection.wait_for_confirms(timeout=60)
            with pytest.raises(TimeoutError):  # no event of the wait is left
                connection.drain_events(timeout=0)
