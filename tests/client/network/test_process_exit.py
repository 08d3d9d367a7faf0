"""A completed call on `file://` survives the process, however the process ends."""

import shutil
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue

JOBS = Queue("jobs")


def count_after_crash(directory, copy):
    """Return the number of jobs that would survive a crash now, by opening a copy of the data."""
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(directory, copy)
    with Broker(data=copy) as broker:
        queue = broker.vhosts["/"].queues.get("jobs")
        return None if queue is None else queue.message_count


@pytest.fixture
def shop(tmp_path):
    with Connection(f"file://{tmp_path}/shop") as connection:
        yield connection


@pytest.mark.integration
def test_a_published_message_is_written_when_publish_returns(shop, tmp_path):
    producer = shop.Producer(routing_key="jobs")
    for number in range(1, 4):
        producer.publish({"number": number}, declare=[JOBS])
        assert count_after_crash(tmp_path / "shop", tmp_path / "copy") == number


def test_a_simple_queue_message_is_written_when_put_returns(shop, tmp_path):
    shop.SimpleQueue("jobs").put("sweep")
    assert count_after_crash(tmp_path / "shop", tmp_path / "copy") == 1


@pytest.mark.parametrize("settle", ["ack", "reject"])
def test_a_settled_message_is_not_redelivered_once_the_call_has_returned(shop, tmp_path, settle):
    queue = shop.SimpleQueue("jobs")
    for number in range(3):
        queue.put(number)
    getattr(queue.get(timeout=1), settle)()
    assert count_after_crash(tmp_path / "shop", tmp_path / "copy") == 2
    getattr(queue.get(timeout=1), settle)()
    assert count_after_crash(tmp_path / "shop", tmp_path / "copy") == 1


def test_written_data_is_synced_to_disk_by_the_next_commit(tmp_path):
    with Broker(data=tmp_path / "shop") as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("jobs", durable=True)
        broker.write_out()
        committer = broker._durability.committer
        with committer.lock:
            assert committer.changed.wait_for(lambda: not committer.log.unsynced, timeout=100)


def test_a_subclass_can_override_write_out(tmp_path):
    class Counting(Broker):
        writes = 0

        def write_out(self):
            self.writes += 1
            return super().write_out()

    with Counting(data=tmp_path / "shop") as broker, Connection(broker) as connection:
        connection.SimpleQueue("jobs").put(1)
        assert broker.writes


def test_messages_are_written_if_the_broker_is_wrapped(tmp_path, monkeypatch):
    with Broker(data=tmp_path / "shop") as broker:
        monkeypatch.setattr(broker, "write_out", write_out := Mock(wraps=broker.write_out))
        with Connection(SimpleNamespace(connect=broker.connect)) as connection:
            connection.SimpleQueue("jobs").put(1)
        assert write_out.called
