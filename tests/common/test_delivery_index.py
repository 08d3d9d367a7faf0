"""An indexed delivery queue behaves as a plain one."""

from collections import deque
from random import Random

import pytest

from minibroker.common import delivery_index
from minibroker.common.delivery_index import DeliveryIndex


def key_of(item):
    return item[0]


@pytest.fixture(autouse=True)
def _index_short_queues(monkeypatch):
    monkeypatch.setattr(delivery_index, "MAX_SCAN", 3)


@pytest.mark.parametrize("seed", range(30))
def test_any_sequence_of_operations_gives_the_same_items_in_the_same_order(seed):
    random, index, queue, plain = Random(seed), DeliveryIndex(key_of), deque(), deque()
    for number in range(400):
        choice, key = random.random(), random.choice("abcdef")
        if choice < 0.55:
            queue.append((key, number))
            plain.append((key, number))
        elif choice < 0.6:
            queue.appendleft((key, number))
            plain.appendleft((key, number))
        elif choice < 0.8 and plain:
            item = queue.popleft()
            assert (index.pop() if item is index else item) == plain.popleft()
        elif choice < 0.98:
            keys = {key, random.choice("abcdef")}
            assert index.take(queue, keys) == [item for item in plain if item[0] in keys]
            plain = deque(item for item in plain if item[0] not in keys)
        else:
            assert index.take_all(queue) == list(plain)
            plain.clear()
        assert len(queue) == len(plain)
        if index.update(queue):
            assert index.holds(key) == (key in map(key_of, plain))


def test_an_item_goes_to_either_the_reader_or_the_remover():
    index, queue = DeliveryIndex(key_of), deque(zip("abbbc", range(5), strict=True))
    assert index.take(queue, "c") == [("c", 4)]
    assert queue.popleft() is index  # a reader is interrupted before it calls `pop`
    assert index.take(queue, "ab") == [("a", 0), ("b", 1), ("b", 2), ("b", 3)]
    assert index.pop() is None
    assert not queue


def test_a_disabled_index_leaves_no_placeholders():
    index, queue = DeliveryIndex(key_of, enabled=False), deque(zip("ababa", range(5), strict=True))
    assert index.take(queue, "b") == [("b", 1), ("b", 3)]
    assert list(queue) == [("a", 0), ("a", 2), ("a", 4)]
