"""The note that explains an empty queue after a `memory://` broker has discarded its messages."""

import queue
from collections import OrderedDict

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue
from minibroker_client.local import memory

URL = "memory://discards"


@pytest.fixture(autouse=True)
def _discard_two_messages(monkeypatch):
    monkeypatch.setattr(memory, "_discarded", OrderedDict())
    with Connection(URL) as connection:
        hello = connection.SimpleQueue("hello")
        hello.put("unacked")
        hello.put("ready")
        hello.get(timeout=1)


def get_nowait(connection, name):
    connection.SimpleQueue(name).get_nowait()


def get_without_waiting(connection, name):
    connection.SimpleQueue(name).get(timeout=0)


def get_with_timeout(connection, name):
    connection.SimpleQueue(name).get(timeout=0.01)


def get_with_prefetch(connection, name):
    simple = connection.SimpleQueue(name)
    simple.consumer.qos(prefetch_count=5)
    simple.get(timeout=0.01)


def drain_events(connection, name):
    with connection.Consumer(Queue(name, routing_key=name), callbacks=[print]):
        connection.drain_events(timeout=0)


def notes(connection, read=get_nowait, name="hello"):
    with pytest.raises((queue.Empty, TimeoutError)) as raised:
        read(connection, name)
    assert isinstance(raised.value, TimeoutError) is (read is drain_events)
    return getattr(raised.value, "__notes__", [])


@pytest.mark.parametrize(
    "read", [get_nowait, get_without_waiting, get_with_timeout, get_with_prefetch, drain_events]
)
def test_the_next_reader_of_that_queue_gets_a_note(read):
    with Connection(URL) as connection:
        assert notes(connection, read, "other") == []
    with Connection(URL) as connection:
        for _ in range(2):
            [note] = notes(connection, read)
            assert note.startswith(f"{URL} discarded 2 message(s) in queue 'hello'")
    with Connection(URL) as connection:
        assert notes(connection, read) == []


def test_other_brokers_give_no_note():
    with Connection("memory://other") as named, Broker() as broker, Connection(broker) as given:
        assert notes(named) == notes(given) == []


@pytest.mark.parametrize("reconnects", [False, True])
def test_there_is_no_note_once_the_queue_has_had_a_new_message(reconnects):
    with Connection(URL) as connection:
        hello = connection.SimpleQueue("hello")
        hello.put("new")
        hello.get(timeout=1).ack()
        assert reconnects or notes(connection) == []
    with Connection(URL) as connection:
        assert notes(connection) == []


def test_only_the_latest_records_are_kept(monkeypatch):
    monkeypatch.setattr(memory, "MAX_DISCARD_RECORDS", 1)
    with Connection(URL) as connection:
        connection.SimpleQueue("later").put("x")
    with Connection(URL) as connection:
        assert (len(notes(connection)), len(notes(connection, name="later"))) == (0, 1)
