"""The delivery order of ready entries, compared with lists that are re-sorted after each step."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import PLAIN, Message, Properties
from minibroker.model.queues.entry import Entry, ExtendedEntry
from minibroker.model.queues.ready import Fifo, PriorityLevels, TwoPriorityLevels

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker.model.queues.ready import ReadyEntries

NO_QUEUE: Any = None
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.none() | st.integers(0, 12)),
        st.tuples(st.just("take"), st.just(None)),
        st.tuples(st.just("put back"), st.integers(0, 3)),
    ),
    max_size=60,
)


def entry(seq: int, priority: int | None = None) -> Entry:
    """Return an entry that belongs to no queue."""
    message = Message("", "", Properties(priority=priority), b"%d" % seq)
    return Entry(NO_QUEUE, message, seq)


def level(entry: Entry, top: int, default: int = 0) -> int:
    """Return the entry's effective priority."""
    priority = entry.message.properties.priority
    return default if priority is None else min(priority, top)


ORIGINAL_POSITIONS: dict[
    str, tuple[Callable[[], ReadyEntries], Callable[[Entry], tuple[int, int]]]
] = {
    "fifo": (Fifo, lambda entry: (0, entry.seq)),
    "levels": (lambda: PriorityLevels(9), lambda entry: (-level(entry, 9), entry.seq)),
}


@pytest.mark.parametrize("kind", ORIGINAL_POSITIONS)
@given(steps=STEPS)
def test_requeued_entries_return_to_their_original_positions(
    kind: str, steps: list[tuple[str, int | None]]
) -> None:
    make, order = ORIGINAL_POSITIONS[kind]
    ready, model, out, seq = make(), list[Entry](), list[Entry](), 0
    for step, number in steps:
        if step == "append":
            seq += 1
            new = entry(seq, number)
            ready.append(new)
            model.append(new)
        elif step == "take":
            taken = ready.take()
            assert taken is (model.pop(0) if model else None)
            if taken is not None:
                out.append(taken)
        elif out:
            assert number is not None
            back = out.pop(number % len(out))
            ready.requeue(back)
            model.append(back)
        model.sort(key=order)
        check_invariants(ready)
        assert len(ready) == len(model)
        assert ready.head() is (model[0] if model else None)
        assert list(ready) == model
    assert ready.clear() == model
    assert len(ready) == 0
    assert ready.take() is None


@pytest.mark.parametrize(
    "make", [lambda: PriorityLevels(31, 4, requeued_first=True), TwoPriorityLevels]
)
@given(steps=STEPS)
def test_a_quorum_queue_loses_nothing_and_delivers_requeued_entries_first(
    make: Callable[[], ReadyEntries], steps: list[tuple[str, int | None]]
) -> None:
    ready, inside, back, out, seq = make(), set[Entry](), list[Entry](), list[Entry](), 0
    for step, number in steps:
        if step == "append":
            seq += 1
            ready.append(new := entry(seq, number))
            inside.add(new)
        elif step == "take":
            head = ready.head()
            taken = ready.take()
            assert taken is head
            if taken is None:
                assert not inside
                continue
            assert not back or taken in back
            back = [other for other in back if other is not taken]
            inside.remove(taken)
            out.append(taken)
        elif out:
            returned = out.pop()
            ready.requeue(returned)
            inside.add(returned)
            back.append(returned)
        check_invariants(ready)
        assert set(ready) == inside
        assert len(ready) == len(inside)
    assert set(ready.clear()) == inside
    assert ready.head() is None


@pytest.mark.parametrize(
    ("priorities", "order"), [("000999999", "451672893"), ("999999000", "123456789")]
)
def test_two_high_priority_entries_precede_an_older_normal_one(priorities: str, order: str) -> None:
    ready = TwoPriorityLevels()
    for seq, priority in enumerate(priorities, 1):
        ready.append(entry(seq, int(priority)))
    taken = [ready.take() for _ in range(9)]
    assert "".join(str(each.seq) for each in taken if each is not None) == order


def test_a_missing_priority_is_the_default_and_a_higher_one_is_capped() -> None:
    ready = PriorityLevels(31, 4, requeued_first=True)
    for seq, priority in enumerate([None, 3, 4, 31, 200], 1):
        ready.append(entry(seq, priority))
    assert [each.seq for each in ready] == [4, 5, 1, 3, 2]


def test_requeueing_many_entries_one_by_one_keeps_their_order() -> None:
    ready = Fifo()
    entries = [entry(seq) for seq in range(1, 1001)]
    for each in entries:
        ready.append(each)
    taken = [ready.take() for _ in range(900)]
    for back in reversed(taken):
        assert back is not None
        ready.requeue(back)
    assert list(ready) == entries


@pytest.mark.parametrize(
    "kind",
    [
        Fifo,
        lambda: PriorityLevels(9),
        lambda: PriorityLevels(9, requeued_first=True),
        TwoPriorityLevels,
    ],
)
def test_restored_entries_keep_their_order_ahead_of_new_ones(
    kind: Callable[[], ReadyEntries],
) -> None:
    ready = kind()
    ready.restore(0, [entry(3), entry(5)])
    check_invariants(ready)
    assert len(ready) == 2
    ready.append(entry(6))
    ready.requeue(entry(2))
    assert [each.seq for each in ready] == [2, 3, 5, 6]


# -- entries


MESSAGE = Message("x", "k", PLAIN, b"body")


def test_only_an_extended_entry_has_expiry_and_redelivery_state(broker: Broker) -> None:
    broker.connect().channel().declare_queue("q")
    queue = broker.vhosts["/"].queues["q"]
    plain = Entry(queue, MESSAGE, 7)
    assert (plain.redelivered, plain.expires, plain.deliveries) == (False, None, 0)
    kept = ExtendedEntry(queue, MESSAGE, 7, expires=5, redelivered=True, deliveries=2)
    assert (kept.redelivered, kept.expires, kept.deliveries) == (True, 5, 2)
    assert kept.message is plain.message
    assert repr(plain) == ("<Entry 7 of queue 'q': <Message exchange='x' routing_key='k' 4 bytes>>")


def test_a_delivered_entry_is_unchanged_by_a_requeue(broker: Broker) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.publish("", "q", b"")
    first = channel.get("q")
    assert first is not None
    channel.nack(first.entry.tag)
    again = channel.get("q")
    assert again is not None
    assert again.entry is not first.entry
    assert (first.entry.redelivered, first.entry.tag) == (False, 1)
    assert (again.entry.redelivered, again.entry.tag) == (True, 2)
    assert again.entry.message is first.entry.message
