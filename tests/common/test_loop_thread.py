from __future__ import annotations

import asyncio
import gc
import signal
import threading
import weakref
from contextlib import closing

import pytest

from minibroker.common.loop_thread import LoopEndedError, LoopThread

from ..support.platforms import requires


async def ident() -> int:
    return threading.get_ident()


def test_a_coroutine_runs_in_the_loops_thread() -> None:
    looping = LoopThread("test-loop")
    assert looping.call(ident()) not in {threading.get_ident(), looping.call(asyncio.sleep(0))}
    looping.close()


def test_a_coroutines_error_is_raised_in_the_caller() -> None:
    async def fail() -> None:
        raise ValueError("no")

    looping = LoopThread("test-loop")
    with pytest.raises(ValueError, match="no"):
        looping.call(fail())
    looping.close()


def test_a_closed_loop_rejects_calls_and_may_be_closed_again() -> None:
    looping = LoopThread("test-loop")
    looping.close()
    looping.close()
    with pytest.raises(LoopEndedError, match="closed"):
        looping.call(ident())


def test_a_pending_call_raises_when_the_loop_is_closed() -> None:
    looping = LoopThread("test-loop")
    begun = threading.Event()
    errors: list[Exception] = []

    async def wait() -> None:
        begun.set()
        await asyncio.Event().wait()

    def call() -> None:
        try:
            looping.call(wait())
        except LoopEndedError as error:
            errors.append(error)

    thread = threading.Thread(target=call)
    thread.start()
    assert begun.wait(10)
    looping.close()
    thread.join(10)
    assert [str(error) for error in errors] == ["the connection was closed during the call"]


@requires("pthread_kill")
def test_an_interrupted_wait_cancels_its_coroutine() -> None:
    looping = LoopThread("test-loop")
    ended = threading.Event()
    main = threading.get_ident()

    class Interruption(BaseException):
        pass

    def interrupt(*_: object) -> None:
        raise Interruption

    async def wait() -> None:
        try:
            signal.pthread_kill(main, signal.SIGUSR1)
            await asyncio.Event().wait()
        finally:
            ended.set()

    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(Interruption):
            looping.call(wait())
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert ended.wait(10)
    looping.close()


@pytest.mark.integration
def test_a_garbage_collected_loop_ends_its_thread() -> None:
    looping = LoopThread("test-loop")
    thread = next(each for each in threading.enumerate() if each.ident == looping.call(ident()))
    del looping
    gc.collect()
    thread.join(10)
    assert not thread.is_alive()


def test_a_call_from_the_loops_own_thread_raises_instead_of_hanging() -> None:
    async def call_again() -> int:
        return looping.call(ident())

    looping = LoopThread("test-loop")
    with pytest.raises(RuntimeError, match="its own background thread"):
        looping.call(call_again())
    looping.close()


def test_task_is_freed_in_the_loop_because_its_callbacks_would_swallow_an_interrupt():
    async def note_where_freed():
        weakref.finalize(asyncio.current_task(), lambda: freed.append(threading.current_thread()))

    freed = []
    with closing(LoopThread("test")) as loop:
        for _ in range(20):
            loop.call(note_where_freed())
    assert {each.name for each in freed} == {"test"}
