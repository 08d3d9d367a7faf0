"""Loading messages that were routed to many queues."""

from __future__ import annotations

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.storage.journal import reader
from minibroker.storage.segments.log import Log

PERSISTENT = Properties(delivery_mode=2)
NAMES = [f"q{number}" for number in range(64)]


def fill(path, bound):
    """Publish three rounds of one message per exchange. `bound` maps exchanges to queues."""
    with Broker(data=path, clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        for name in NAMES:
            channel.declare_queue(name, durable=True)
        for exchange, names in bound.items():
            channel.declare_exchange(exchange, "fanout")
            for name in names:
                channel.bind_queue(name, exchange)
        for number in range(3):
            for exchange in bound:
                channel.publish(exchange, "", f"{exchange}{number}".encode(), PERSISTENT)


def taken(broker, name):
    channel, bodies = broker.connect().channel(), []
    while got := channel.get(name, no_ack=True):
        bodies.append(got.entry.message.body.decode())
    return bodies


def test_a_record_is_neither_read_nor_searched_again_for_each_queue(tmp_path, monkeypatch):
    fill(tmp_path, {"a": NAMES})
    read, positions = Log.read, []
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        monkeypatch.setattr(Log, "read", lambda log, at: positions.extend(at) or read(log, at))
        monkeypatch.setattr(reader, "find_store_ref", None)
        assert [taken(broker, name) for name in NAMES] == [["a0", "a1", "a2"]] * len(NAMES)
    assert len(positions) == len({*positions})


def test_the_queues_of_a_small_fan_out_share_the_loaded_message(tmp_path):
    fill(tmp_path, {"a": NAMES[:2]})
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        first, second = (channel.get(name).entry for name in NAMES[:2])
        assert first.message is second.message


def test_a_message_of_one_queue_is_not_cached(tmp_path):
    fill(tmp_path, {"a": NAMES[:1]})
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        assert taken(broker, NAMES[0]) == ["a0", "a1", "a2"]
        assert broker._model.journal.reader._size == 0


@pytest.mark.integration
@pytest.mark.parametrize("kept", [reader.MAX_CACHE_BYTES, 3000, 0])
def test_each_queue_reads_its_own_reference_for_any_order_and_cache_size(
    tmp_path, monkeypatch, kept
):
    monkeypatch.setattr(reader, "MAX_CACHE_BYTES", kept)
    bound = {"a": NAMES, "b": NAMES[:10:-1], "c": NAMES[::2], "d": NAMES[:2]}
    fill(tmp_path, bound)
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        for name in NAMES:
            its = [exchange for exchange, names in bound.items() if name in names]
            assert taken(broker, name) == [f"{e}{number}" for number in range(3) for e in its]
        assert broker._model.journal.reader._size <= kept
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        assert not any(taken(broker, name) for name in NAMES)
