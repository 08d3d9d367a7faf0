"""Each publish ends exactly once, as confirmed, nacked, returned or lost."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import permutations
from threading import Barrier
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.transport.base import Returned
from minibroker_client.transport.publishes import PublishTracker

from ...support.client_invariants import check_invariants
from ...support.counting import lines


def properties(message_id=None, **headers):
    return SimpleNamespace(message_id=message_id, headers=headers)


def expect(tracker, body=b"x", message_id=None, **headers):
    return tracker.expect_return("events", "key", body, properties(message_id, **headers))


def returned(body=b"x", message_id=None, **headers):
    values = properties(message_id, **headers)
    message = SimpleNamespace(exchange="events", routing_key="key", body=body, properties=values)
    return Returned(message, 312, "NO_ROUTE")


def assert_empty(tracker):
    check_invariants(tracker)
    values = {name: getattr(tracker, name) for name in PublishTracker.__slots__}
    assert not {name for name, value in values.items() if hasattr(value, "__len__") and value}


def test_a_publish_is_pending_until_it_is_confirmed() -> None:
    confirms = PublishTracker()
    confirms.published(1)
    assert confirms.is_pending(1)
    confirms.record_confirm(1, multiple=False, ok=True)
    assert not confirms.is_pending(1)
    assert confirms.take(1)


def test_multiple_confirms_all_publishes_up_to_a_number() -> None:
    confirms = PublishTracker()
    for number in (1, 2, 3):
        confirms.published(number)
    confirms.record_confirm(2, multiple=True, ok=False)
    assert [confirms.is_pending(number) for number in (1, 2, 3)] == [False, False, True]
    assert not confirms.take(1)
    assert not confirms.take(2)


def test_a_nack_is_reported_once() -> None:
    confirms = PublishTracker()
    confirms.published(1)
    confirms.record_confirm(1, multiple=False, ok=False)
    assert not confirms.take(1)
    assert confirms.take(1)


CONFIRMS = st.tuples(st.integers(0, 14), st.booleans(), st.booleans())


@given(st.lists(st.none() | CONFIRMS, min_size=10, max_size=40))
def test_each_publish_ends_exactly_once(steps):
    tracker, ended, expected = PublishTracker(), [], {}

    def on_end(number, arrived):
        ended.append((number, tracker.take(number) if arrived else "lost"))

    for step in steps:
        if step is None:
            number = len(expected) + 1
            tracker.published(number)
            tracker.when_confirmed(number, partial(on_end, number))
            expected[number] = "lost"
            continue
        number, multiple, ok = step
        tracker.record_confirm(number, multiple, ok)
        for each, outcome in expected.items():
            is_covered = each == number or (multiple and (each < number or number == 0))
            if is_covered and outcome == "lost":
                expected[each] = ok
        assert len(tracker) == list(expected.values()).count("lost")
        check_invariants(tracker)
    tracker.abandon()
    tracker.abandon()
    assert sorted(ended) == list(expected.items())
    tracker.record_confirm(0, multiple=True, ok=True)
    assert len(ended) == len(expected)
    assert_empty(tracker)


def test_a_window_waiter_is_called_once_when_enough_confirms_have_arrived():
    tracker, seen = PublishTracker(), []
    for number in (1, 2, 3, 4):
        tracker.published(number)
    for limit in (4, 2, 0):
        tracker.when_at_most(
            limit, lambda arrived, n=limit: seen.append((n, len(tracker), arrived))
        )
    for number in (3, 1, 2):
        tracker.record_confirm(number, multiple=False, ok=False)
    tracker.abandon()
    assert seen == [(4, 4, True), (2, 2, True), (0, 1, False)]
    assert (tracker.take_nacked(), tracker.take_nacked()) == ([1, 2, 3], [])


def test_a_removed_waiter_is_not_called():
    tracker, seen = PublishTracker(), []
    waiter = seen.append
    tracker.published(1)
    tracker.when_confirmed(1, waiter)
    tracker.when_at_most(0, waiter)
    tracker.remove_waiter(waiter)
    assert not tracker.has_waiters
    tracker.record_confirm(1, multiple=False, ok=True)
    assert not seen


# -- Returns


@pytest.mark.parametrize("differing", ["body", "message_id", "header"])
@pytest.mark.parametrize("order", list(permutations([b"0", b"1", b"2"], 2)))
def test_a_return_goes_to_its_own_publish(differing, order):
    tracker = PublishTracker()
    publishes = {value: expect(tracker, **{differing: value}) for value in (b"0", b"1", b"2")}
    returns = {value: returned(**{differing: value}) for value in order}
    assert all(tracker.record_return(each) for each in returns.values())
    for value, publish in publishes.items():
        assert tracker.finish(publish) is returns.get(value)
    assert_empty(tracker)


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_identical_publishes_may_be_sent_in_another_order_than_they_were_registered(order):
    tracker = PublishTracker()
    publishes = [expect(tracker) for _ in order]
    for index, outcome in zip(order, (returned(), None, returned()), strict=True):
        if outcome is not None:
            tracker.record_return(outcome)
        assert tracker.finish(publishes[index]) is outcome
    assert_empty(tracker)


def test_identical_publishes_from_several_threads_each_receive_one_return():
    tracker, barrier = PublishTracker(), Barrier(4, timeout=60)

    def publish(_):
        expected, sent = expect(tracker), returned()
        barrier.wait()
        tracker.record_return(sent)
        return sent, tracker.finish(expected)

    with ThreadPoolExecutor(4) as pool:
        sent, received = zip(*pool.map(publish, range(200)), strict=True)
    assert sorted(map(id, received)) == sorted(map(id, sent))
    assert_empty(tracker)


def test_a_publish_receives_at_most_one_return():
    tracker, first = PublishTracker(), returned()
    publish = expect(tracker)
    assert tracker.record_return(first)
    assert not tracker.record_return(returned())
    assert tracker.finish(publish) is first


def test_an_abandoned_publish_leaves_the_return_to_an_identical_one():
    tracker, message = PublishTracker(), returned()
    abandoned, waiting = expect(tracker), expect(tracker)
    tracker.record_return(message)
    assert tracker.finish(abandoned, confirmed=False) is None
    assert tracker.finish(waiting) is message
    assert_empty(tracker)


def test_an_abandoned_publish_takes_a_return_that_has_already_arrived():
    tracker, message = PublishTracker(), returned()
    publish = expect(tracker)
    tracker.record_return(message)
    assert tracker.finish(publish, confirmed=False) is message
    assert_empty(tracker)


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("earlier", ["abandoned", "unawaited"])
def test_a_late_return_is_not_assigned_to_another_message(earlier, is_replaced):
    tracker = PublishTracker()
    if earlier == "abandoned":
        tracker.finish(expect(tracker, b"earlier"), confirmed=False)
    else:
        tracker.expect_unawaited_return()
    if is_replaced:
        previous, tracker = tracker, PublishTracker()
        tracker.take_over(previous)
    publish = expect(tracker)
    assert not tracker.record_return(returned(b"earlier"))
    assert tracker.finish(publish) is None
    assert_empty(tracker)


@pytest.mark.parametrize("change", [{"body": b"other"}, {"message_id": "new"}, {"added": 1}])
def test_an_altered_return_goes_to_the_only_publish(change):
    tracker, message = PublishTracker(), returned(**change)
    publish = expect(tracker)
    assert tracker.record_return(message)
    assert tracker.finish(publish) is message


def test_a_return_with_altered_headers_is_matched_by_its_message_id():
    tracker, message = PublishTracker(), returned(message_id="b")
    publishes = [expect(tracker, message_id=each, BCC=["key"]) for each in "ab"]
    tracker.record_return(message)
    assert [tracker.finish(each) for each in publishes] == [None, message]


def test_a_return_with_reordered_headers_is_matched_by_their_values():
    tracker, message = PublishTracker(), returned(b=2, a=1)
    publishes = [expect(tracker, a=1, b=each) for each in (1, 2)]
    tracker.record_return(message)
    assert [tracker.finish(each) for each in publishes] == [None, message]


def test_a_return_with_an_altered_body_is_not_guessed_among_several_publishes():
    tracker = PublishTracker()
    for body in (b"a", b"b"):
        expect(tracker, body)
    assert not tracker.record_return(returned(b"other"))


# -- Replaced channels


# -- Cost


@pytest.mark.parametrize("multiple", [False, True])
@pytest.mark.parametrize("differing", ["body", "message_id", "header", None])
def test_the_cost_of_a_publish_does_not_grow_with_the_number_in_flight(differing, multiple):
    def cost(in_flight):
        tracker = PublishTracker()

        def fields(number):
            return {differing: b"%d" % number} if differing else {}

        def publish(number):
            tracker.published(number)
            tracker.when_confirmed(number, bool)
            return expect(tracker, **fields(number))

        publishes = {number: publish(number) for number in range(1, in_flight + 1)}
        number = 1 if multiple else in_flight
        tracker.expect_unawaited_return()
        tracker.record_return(returned(b"other"))  # a return indexes each publish once

        def publish_one_and_end_one():
            publish(in_flight + 1)
            tracker.record_return(returned(**fields(number)))
            tracker.record_confirm(number, multiple, ok=True)
            assert tracker.take(number)
            assert tracker.finish(publishes[number])

        return lines(publish_one_and_end_one)  # unlike calls, lines also count a loop

    assert cost(1000) == cost(10)
