"""Timers: ordering, cost, and callbacks that raise or modify timers."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.timers import RETRY_DELAY, Timer, Timers

from ..support.invariants import check_invariants
from ..support.timers import run_due

if TYPE_CHECKING:
    from collections.abc import Callable


def named(log: list[tuple[str, int]], name: str) -> Callable[[int], None]:
    return lambda now: log.append((name, now))


def test_a_timer_runs_at_its_deadline_and_not_before() -> None:
    timers, ran = Timers(), list[int]()
    timer = timers.new(ran.append)
    timer.set(100)
    assert run_due(timers, 99) == 100
    assert ran == []
    assert run_due(timers, 100) is None
    assert ran == [100]
    assert timer.when is None
    check_invariants(timers)


def test_timers_run_in_order_of_deadline_and_then_of_setting() -> None:
    timers, log = Timers(), list[tuple[str, int]]()
    for name, when in [("late", 30), ("first", 10), ("second", 10), ("third", 10)]:
        timers.new(named(log, name)).set(when)
    run_due(timers, 50)
    assert [name for name, _ in log] == ["first", "second", "third", "late"]
    assert {now for _, now in log} == {50}, "a callback gets the time, not its deadline"


def test_setting_again_replaces_the_deadline_and_goes_to_the_end_of_equal_ones() -> None:
    timers, log = Timers(), list[tuple[str, int]]()
    moved, other = timers.new(named(log, "moved")), timers.new(named(log, "other"))
    moved.set(5)
    other.set(10)
    moved.set(10)
    assert len(timers) == 2
    run_due(timers, 10)
    assert log == [("other", 10), ("moved", 10)]


def test_setting_the_same_deadline_again_keeps_the_order() -> None:
    timers, log = Timers(), list[tuple[str, int]]()
    first, second = timers.new(named(log, "first")), timers.new(named(log, "second"))
    first.set(10)
    second.set(10)
    first.set(10)
    run_due(timers, 10)
    assert [name for name, _ in log] == ["first", "second"]


def test_a_cleared_timer_does_not_run_and_clearing_twice_is_harmless() -> None:
    timers, ran = Timers(), list[int]()
    timer = timers.new(ran.append)
    timer.clear()
    timer.set(10)
    timer.clear()
    timer.clear()
    assert timer.when is None
    assert timers.next is None
    assert run_due(timers, 10) is None
    assert ran == []


def test_next_is_the_earliest_deadline() -> None:
    timers = Timers()
    assert timers.next is None
    for when in (30, 10, 20):
        timers.new(lambda _: None).set(when)
    assert timers.next == 10


def test_a_timer_set_by_a_callback_for_now_or_earlier_runs_in_the_same_call() -> None:
    timers, log = Timers(), list[tuple[str, int]]()
    past, present = timers.new(named(log, "past")), timers.new(named(log, "present"))
    future = timers.new(named(log, "future"))

    def start(now: int) -> None:
        log.append(("start", now))
        present.set(now)
        past.set(now - 100)
        future.set(now + 1)

    timers.new(start).set(10)
    assert run_due(timers, 10) == 11
    assert [name for name, _ in log] == ["start", "past", "present"]


def test_a_callback_can_set_its_own_timer_again() -> None:
    timers, ran = Timers(), list[int]()

    def again(now: int) -> None:
        ran.append(now)
        timer.set(now + 10)

    timer: Timer = timers.new(again)
    timer.set(10)
    assert run_due(timers, 10) == 20
    assert run_due(timers, 20) == 30
    assert ran == [10, 20]


def test_a_callback_can_clear_a_timer_that_is_due_as_well() -> None:
    timers, ran = Timers(), list[int]()
    victim = timers.new(ran.append)
    timers.new(lambda _: victim.clear()).set(10)
    victim.set(10)
    assert run_due(timers, 10) is None
    assert ran == []


def failing(times: int, ran: list[int]) -> Callable[[int], None]:
    """Return a callback that raises `times` times and then succeeds."""
    left = [None] * times

    def fail(now: int) -> None:
        if left:
            left.pop()
            raise LookupError(now)
        ran.append(now)

    return fail


def test_a_callback_that_raises_holds_up_no_other_and_is_called_again(broker) -> None:
    timers, ran = broker.timers, list[int]()
    timers.new(failing(2, ran)).set(10)
    timers.new(failing(1, ran)).set(10)
    timers.new(ran.append).set(11)
    with pytest.raises(LookupError, match="20"):
        broker._run_due(20)
    check_invariants(timers)
    assert ran == [20]
    with pytest.raises(LookupError, match="1020"):
        broker._run_due(20 + RETRY_DELAY)
    broker._run_due(20 + 2 * RETRY_DELAY)
    assert ran == [20, 20 + RETRY_DELAY, 20 + 2 * RETRY_DELAY]


def test_a_callback_that_raises_keeps_the_deadline_that_it_has_set() -> None:
    timers = Timers()

    def fail(now: int) -> None:
        timer.set(now + 5)
        raise LookupError

    timer = timers.new(fail)
    timer.set(10)
    with pytest.raises(LookupError):
        run_due(timers, 10)
    assert timer.when == 15


def test_on_error_receives_the_exception_instead_of_the_caller() -> None:
    failures: list[tuple[Timer, Exception]] = []
    timers = Timers(on_error=lambda timer, error: failures.append((timer, error)))
    timer = timers.new(failing(1, []))
    timer.set(10)
    assert run_due(timers, 10) == 10 + RETRY_DELAY
    [(named_timer, error)] = failures
    assert named_timer is timer
    assert isinstance(error, LookupError)


def test_an_interrupt_goes_to_the_caller_and_the_callback_is_called_again() -> None:
    timers = Timers(on_error=lambda *_: None)

    def interrupt(_: int) -> None:
        raise KeyboardInterrupt

    timer = timers.new(interrupt)
    timer.set(10)
    with pytest.raises(KeyboardInterrupt):
        run_due(timers, 10)
    assert timer.when == 10 + RETRY_DELAY


def test_on_earlier_is_called_only_for_a_new_earliest_deadline() -> None:
    failures: list[int] = []
    timers = Timers(lambda deadline: failures.append(deadline) is None)
    first = timers.new(lambda _: None)
    first.set(100)
    timers.new(lambda _: None).set(200)
    timers.new(lambda _: None).set(100)
    timers.new(lambda _: None).set(50)
    assert failures == [100, 50]


def test_on_earlier_is_called_again_after_it_returned_false() -> None:
    failures: list[int] = []
    timers = Timers(lambda deadline: failures.append(deadline) is None and len(failures) > 1)
    timers.new(print).set(100)
    timers.new(print).set(200)
    timers.new(print).set(300)
    assert failures == [100, 100]


def test_a_timer_shows_its_deadline_and_its_callback() -> None:
    timer = Timers().new(print)
    timer.set(7)
    assert repr(timer).startswith("<Timer at 7 for ")
    assert timer.description == "print of <module 'builtins' (built-in)>"
    assert Timers().new([].append).description == "list.append of []"


@pytest.mark.integration
def test_ten_thousand_timers_are_set_cleared_and_run() -> None:
    timers, ran = Timers(), list[int]()
    created = [timers.new(ran.append) for _ in range(10_000)]
    for number, timer in enumerate(created):
        timer.set(number * 7919 % 10_007)
    for timer in created[::2]:
        timer.clear()
    assert len(timers) == 5_000
    assert run_due(timers, 20_000) is None
    assert len(ran) == 5_000


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("set"), st.integers(0, 5), st.integers(0, 20)),
        st.tuples(st.just("clear"), st.integers(0, 5), st.just(0)),
        st.tuples(st.just("run"), st.just(0), st.integers(0, 20)),
    ),
    max_size=30,
)


@given(STEPS)
def test_timers_behave_like_a_list_that_is_sorted_every_time(
    steps: list[tuple[str, int, int]],
) -> None:
    timers, log = Timers(), list[tuple[str, int]]()
    created = [timers.new(named(log, str(number))) for number in range(6)]
    model: list[tuple[int, str]] = []
    expected: list[tuple[str, int]] = []
    for step, number, when in steps:
        name = str(number)
        if step == "run":
            due = sorted((one for one in model if one[0] <= when), key=lambda one: one[0])
            expected += [(label, when) for _, label in due]
            model = [one for one in model if one[0] > when]
            run_due(timers, when)
        elif step == "clear":
            model = [one for one in model if one[1] != name]
            created[number].clear()
        else:
            if (when, name) not in model:
                model = [one for one in model if one[1] != name] + [(when, name)]
            created[number].set(when)
        check_invariants(timers)
        assert log == expected
        assert timers.next == min((deadline for deadline, _ in model), default=None)


def test_iteration_yields_set_timers_in_firing_order() -> None:
    timers = Timers()
    late, first, second, cleared = (timers.new(print) for _ in range(4))
    for timer, when in ((late, 30), (first, 10), (second, 10), (cleared, 5)):
        timer.set(when)
    cleared.clear()
    assert list(timers) == [first, second, late]
