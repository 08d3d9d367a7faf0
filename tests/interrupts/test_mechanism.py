"""When a signal handler runs, if its signal arrives under a broker lock or in a marked function."""

import asyncio
import cProfile
import signal
import sys
import threading
import weakref
from contextlib import suppress
from signal import SIGINT, SIGTERM, raise_signal

import pytest

from minibroker import Broker
from minibroker.common import interrupts
from minibroker.common.condition import Condition
from minibroker.common.interrupts import (
    MAX_DELAY,
    delay_signals_under,
    hands_over_if_embedded,
    interruptible,
    uninterruptible,
    uninterruptible_if_embedded,
)
from minibroker_client import Connection


class Interrupt(BaseException):
    """What the handlers raise. A stray `KeyboardInterrupt` would end the test run."""


def interrupt(*_):
    raise Interrupt


@pytest.fixture(autouse=True)
def _interrupt_on_signals():
    delay_signals_under(threading.RLock())
    previous = {number: signal.signal(number, interrupt) for number in (SIGINT, SIGTERM)}
    yield
    for number, handler in previous.items():
        signal.signal(number, handler)
    assert sys.getprofile() is None
    assert not interrupts._delayed


@pytest.fixture(params=[threading.RLock, threading._PyRLock], ids=["c_lock", "python_lock"])
def lock(request):
    """Return a broker lock. Under gevent and eventlet, it is the one that is written in Python."""
    lock = request.param()
    delay_signals_under(lock)
    return lock


@pytest.fixture
def steps():
    return []


@pytest.fixture
def clock(monkeypatch):
    """Return a list whose only item is the time."""
    now = [0.0]
    monkeypatch.setattr(interrupts, "monotonic", lambda: now[0])
    return now


def under_with(lock, step):
    with lock:
        step()


def under_acquire(lock, step):
    try:
        lock.acquire()
        step()
    finally:
        lock.release()


@uninterruptible
def under_mark(_, step):
    step()


@pytest.fixture(params=[under_with, under_acquire, under_mark])
def protected(request, lock):
    """Return a function that calls its argument while handlers are delayed."""
    return lambda step: request.param(lock, step)


@pytest.fixture
def change(steps):
    """Return a function that receives a signal in the middle of its work."""

    def change():
        raise_signal(SIGINT)
        steps.append("changed")

    return change


@uninterruptible
def is_free(lock):
    return not lock._is_owned() and lock.acquire(False) and lock.release() is None


# -- The delay


def test_handler_runs_at_once_outside_a_change(change, steps):
    with pytest.raises(Interrupt):
        change()
    assert steps == []


def test_handler_runs_once_after_the_change(protected, lock, change, steps):
    signal.signal(SIGINT, lambda number, _: steps.append((number, lock._is_owned())))
    protected(change)
    protected(lambda: None)
    assert steps == ["changed", (SIGINT, False)]


def test_handler_receives_a_frame_of_the_program(change, steps):
    signal.signal(SIGINT, lambda _, frame: steps.append(frame))
    under_mark(None, change)
    assert steps == ["changed", sys._getframe()]


@pytest.mark.parametrize("protect", [under_with, under_acquire, under_mark])
class TestPromptness:
    def test_handler_runs_before_a_call_that_could_block(self, protect, lock, change, steps):
        with suppress(Interrupt):
            protect(lock, change)
            steps.append("a C function was called")
        assert steps == ["changed"]
        assert is_free(lock)

    def test_handler_runs_before_a_loop_without_calls(self, protect, lock, change):
        turns = 0
        with suppress(Interrupt):
            protect(lock, change)
            while turns < 10:
                turns += 1
        assert turns == 0

    def test_handler_runs_before_an_error_is_handled(self, protect, lock, change, steps):
        with suppress(Interrupt):
            try:
                protect(lock, lambda: change() or 1 / 0)
            except ZeroDivisionError:
                steps.append("a C function was called")
        assert steps == ["changed"]
        assert is_free(lock)


def test_error_survives_a_handler_that_does_not_raise(protected, change, steps):
    signal.signal(SIGINT, lambda *_: steps.append("handled"))
    with pytest.raises(ZeroDivisionError):
        protected(lambda: change() or 1 / 0)
    assert steps == ["changed", "handled"]


@pytest.mark.parametrize("is_delayed", [False, True])
def test_traceback_ends_in_the_handler_without_frames_of_the_mechanism(change, is_delayed):
    signal.signal(SIGINT, lambda *_: next(iter([])))
    with pytest.raises(StopIteration) as caught:
        under_mark(None, change) if is_delayed else change()
    assert {str(each.path) for each in caught.traceback} == {__file__}
    assert caught.traceback[-1].name == "<lambda>"


def test_handler_waits_for_the_outermost_change(protected, lock, change, steps):
    def outer():
        under_with(lock, change)
        under_mark(lock, lambda: None)
        steps.append("outer")

    with pytest.raises(Interrupt):
        protected(outer)
    assert steps == ["changed", "outer"]


def test_handler_waits_for_the_locks_of_all_brokers(lock, change, steps):
    other = threading.RLock()
    delay_signals_under(other)
    with suppress(Interrupt):
        lock.acquire()
        change()
        with other:
            lock.release()
            steps.append("other")
    assert steps == ["changed", "other"]


def test_other_locks_do_not_delay_a_handler(lock, change, steps):
    with pytest.raises(Interrupt), type(lock)():
        change()
    assert steps == []


@pytest.mark.parametrize("lock", [threading.RLock], indirect=True)  # greenlets share a thread
def test_change_in_another_thread_does_not_delay_a_handler(protected, change, steps):
    barrier = threading.Barrier(2)
    thread = threading.Thread(target=protected, args=[lambda: (barrier.wait(), barrier.wait())])
    thread.start()
    barrier.wait()
    with suppress(Interrupt):
        change()
    barrier.wait()
    thread.join()
    assert steps == []


# -- Marks


@interruptible
def wait(step):
    step()


def test_interruptible_function_is_interrupted_within_an_uninterruptible_one(change, steps):
    with pytest.raises(Interrupt):
        under_mark(None, lambda: wait(change))
    assert steps == []


def test_delayed_handler_runs_when_an_interruptible_function_starts(change, steps):
    with pytest.raises(Interrupt):
        under_mark(None, lambda: change() or wait(lambda: steps.append("waited")))
    assert steps == ["changed"]


def test_interruptible_function_is_not_interrupted_under_the_lock(lock, change, steps):
    with pytest.raises(Interrupt), lock:
        wait(change)
    assert steps == ["changed"]


@pytest.mark.parametrize("is_embedded", [True, False])
def test_client_method_delays_a_handler_only_if_embedded(is_embedded, change, steps):
    class Client:
        _is_embedded = is_embedded

        @uninterruptible_if_embedded
        def call(self):
            change()

    with pytest.raises(Interrupt):
        Client().call()
    assert steps == ["changed"] * is_embedded


# -- Several signals, and handlers that use the broker


def test_handler_runs_inside_the_block_that_releases_a_resource(change, steps):
    class Resource:
        _is_embedded = True

        @hands_over_if_embedded
        def __enter__(self):
            change()

        def __exit__(self, *_):
            steps.append("released")

    with pytest.raises(Interrupt), Resource():
        steps.append("a call that could block")
    assert steps == ["changed", "released"]


def test_handler_does_not_run_in_the_callback_of_a_weak_set(change, steps):
    class Signalling(set):
        def discard(self, _):
            change()

    tasks, task = weakref.WeakSet(), Signalling()
    tasks.data = Signalling()
    reference = weakref.ref(task, tasks._remove)
    with pytest.raises(Interrupt):  # noqa: PT012 -- the handler runs at the call
        del task
        steps.count(reference)
    assert steps == ["changed"]


def test_repeated_signal_runs_its_handler_once(protected, change, steps):
    signal.signal(SIGINT, lambda *_: steps.append("handled"))
    protected(lambda: change() or change())
    assert steps == ["changed", "changed", "handled"]


@pytest.mark.parametrize("numbers", [(SIGINT, SIGTERM), (SIGTERM, SIGINT)])
def test_handlers_run_in_the_order_of_their_signals_even_if_they_raise(protected, numbers, steps):
    for number in numbers:
        signal.signal(number, lambda number, _: steps.append(number) or interrupt())
    with pytest.raises(Interrupt):
        protected(lambda: [raise_signal(number) for number in numbers])
    assert steps == list(numbers)


def test_change_in_a_delayed_handler_delays_the_next_signal(protected, change, steps):
    signal.signal(SIGTERM, lambda *_: protected(change) or steps.append("too late"))
    with pytest.raises(Interrupt):
        protected(lambda: raise_signal(SIGTERM))
    assert steps == ["changed"]


def test_delayed_handler_can_publish():
    with Broker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("jobs")
        signal.signal(SIGINT, lambda *_: channel.publish("", "jobs", b"handler"))
        with broker._lock:
            raise_signal(SIGINT)
            channel.publish("", "jobs", b"program")
        bodies = [channel.get("jobs", no_ack=True).entry.message.body for _ in range(2)]
        assert bodies == [b"program", b"handler"]


def test_delayed_handler_can_close_the_broker(tmp_path):
    with Broker(data=tmp_path) as broker, Connection(broker) as connection:
        queue = connection.SimpleQueue("jobs")
        signal.signal(SIGINT, lambda *_: (connection.close(), broker.close()))
        with broker._lock:
            raise_signal(SIGINT)
            broker.connect().channel().declare_queue("last", durable=True)
        assert broker.closed
        del queue
    with Broker(data=tmp_path) as broker:
        broker.connect().channel().declare_queue("last", passive=True)


# -- Limits


def test_handler_runs_anyway_after_the_maximum_delay(protected, lock, change, steps, clock):
    def hang():
        change()
        for clock[0] in (MAX_DELAY - 0.1, MAX_DELAY):
            steps.append(clock[0])
        steps.append("too late")

    with pytest.raises(Interrupt):
        protected(hang)
    assert steps == ["changed", MAX_DELAY - 0.1, MAX_DELAY]
    assert is_free(lock)


def test_long_operation_is_interrupted_between_its_time_slices(lock, change, steps, clock):
    def operation():
        change()
        while True:
            with lock:
                clock[0] += 0.4 * MAX_DELAY
                steps.append("began")
                steps.append("ended")

    with pytest.raises(Interrupt):
        under_mark(None, operation)
    assert steps == ["changed", *["began", "ended"] * 3]


def test_long_call_is_not_slowed_by_a_search_of_the_stack_at_each_step(change, clock, monkeypatch):
    searches, search = [], interrupts._is_uninterruptible
    monkeypatch.setattr(
        interrupts, "_is_uninterruptible", lambda f: searches.append(1) or search(f)
    )
    with pytest.raises(Interrupt):
        under_mark(None, lambda: change() or [abs(each) for each in range(1000)])
    assert len(searches) < 10


def test_profile_function_is_kept_and_prevents_the_delay(protected, change, steps):
    def profile(*_):
        pass

    sys.setprofile(profile)
    try:
        with pytest.raises(Interrupt):
            protected(change)
        assert sys.getprofile() is profile
    finally:
        sys.setprofile(None)
    assert steps == []


def test_cprofile_continues_and_does_not_prevent_the_delay(protected, change, steps):
    with cProfile.Profile() as profile:
        with pytest.raises(Interrupt):
            protected(change)
        wait(lambda: None)
    assert wait.__code__ in [each.code for each in profile.getstats()]
    assert steps == ["changed"]


def test_trace_function_is_kept_and_receives_one_return_per_call(protected, change, steps):
    def trace(frame, event, _):
        if frame.f_code.co_filename == __file__:
            steps.append(event)
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        with pytest.raises(Interrupt):
            protected(change)
        assert sys.gettrace() is trace
    finally:
        sys.settrace(previous)
    assert steps.count("call") == steps.count("return")


# -- Places where Python would lose or misplace an exception


class Finalized:
    def __init__(self, steps):
        self.steps = steps

    def __del__(self):
        self.steps.append("finalized")


def test_handler_does_not_run_in_a_finalizer_during_the_change(protected, change, steps):
    with pytest.raises(Interrupt):
        protected(lambda: change() or bool(Finalized(steps)))
    assert steps == ["changed", "finalized"]


def test_handler_does_not_run_in_the_finalizer_of_a_local_variable(change, steps):
    @uninterruptible
    def call():
        _local = Finalized(steps)
        change()

    with suppress(Interrupt):
        call()
        steps.append("the interrupt was lost")
    assert steps == ["changed", "finalized"]


@pytest.mark.parametrize("kind", ["__del__", "weakref.finalize"])
def test_handler_runs_after_a_finalizer_that_makes_a_change(protected, change, steps, kind):
    class Owner:
        if kind == "__del__":

            def __del__(self):
                protected(change)

    owners = [Owner()]
    if kind == "weakref.finalize":
        weakref.finalize(owners[0], protected, change)
    with pytest.raises(Interrupt):
        wait(owners.clear)
    assert steps == ["changed"]


def test_handler_does_not_run_in_a_finalizer_after_an_error_released_the_lock(lock, change, steps):
    def items():
        try:
            yield
        finally:
            steps.append("finalized")

    def call():
        for _ in items():
            with lock:
                change()
                raise ValueError

    with pytest.raises(Interrupt):
        call()
    assert steps == ["changed", "finalized"]


class Pause:
    def __await__(self):
        yield


def test_handler_does_not_run_at_an_await(change, steps):
    @uninterruptible
    async def inner():
        change()
        await Pause()
        steps.append("resumed")

    async def outer():
        await inner()

    coroutine = outer()
    with pytest.raises(Interrupt):
        wait(lambda: coroutine.send(None))
    with pytest.raises(StopIteration):
        coroutine.send(None)
    assert steps == ["changed", "resumed"]


def test_handler_runs_as_soon_as_a_coroutine_returns(change, steps):
    @uninterruptible
    async def inner():
        change()

    async def outer():
        await inner()
        steps.append("a C function was called")

    with pytest.raises(Interrupt):
        asyncio.run(outer())
    assert steps == ["changed"]


# -- The `signal` module


@pytest.mark.parametrize(
    "handler", [signal.default_int_handler, signal.SIG_DFL, signal.SIG_IGN, print]
)
def test_signal_module_returns_the_handler_that_was_set(handler):
    assert signal.signal(SIGINT, handler) is interrupt
    assert signal.getsignal(SIGINT) is handler
    assert signal.signal(SIGINT, interrupt) is handler


def test_signal_module_still_rejects_invalid_arguments():
    with pytest.raises(TypeError, match="must be signal.SIG_IGN"):
        signal.signal(SIGINT, None)
    with pytest.raises(ValueError, match="signal"):
        signal.signal(4242, interrupt)
    assert signal.getsignal(SIGINT) is interrupt


# -- The condition


def test_wait_returns_whether_it_was_notified(lock):
    condition = Condition(lock)
    thread = threading.Thread(target=under_with, args=[lock, condition.notify])
    with lock, lock:
        assert [condition.wait(each) for each in (-1, 0, 0.001)] == [False] * 3
        thread.start()
        assert condition.wait()
    thread.join()
    assert is_free(lock)
    assert not condition._waiters


def test_wait_requires_the_lock_and_does_not_release_that_of_another_thread(lock):
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()
    with pytest.raises(RuntimeError, match="un-acquired lock"):
        Condition(lock).wait(0)
    assert not lock.acquire(False)


def test_wait_runs_a_delayed_handler_without_the_lock_and_takes_the_lock_back(lock, change, steps):
    condition = Condition(lock)
    signal.signal(SIGINT, lambda *_: steps.append(lock._is_owned()) or interrupt())
    with lock, lock:
        change()
        with pytest.raises(Interrupt):
            condition.wait(60)
        assert lock._is_owned()
    assert steps == ["changed", False]
    assert is_free(lock)
    assert not condition._waiters


def test_wait_in_an_uninterruptible_function_continues(lock, change, steps):
    def call():
        with lock:
            change()
            steps.append(Condition(lock).wait(0))

    with pytest.raises(Interrupt):
        under_mark(None, call)
    assert steps == ["changed", False]
