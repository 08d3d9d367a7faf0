"""Whether the other threads and tasks of this process are idle, or in the middle of some work.

On Linux "at rest" is exact: all of them sleep, and none ran while they were looked at. A thread
that is ready to run but gets no processor is not at rest, so a busy machine changes nothing. On
other systems they are at rest when they have used no processor for a moment. Whether a sleeping
one is in the middle of its work is guessed from its stack.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import os
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, TypeAlias

from ...common.real_time import monotonic

TASKS = "/proc/self/task"
SHORTEST, LONGEST = 0.00005, 0.001
"""Seconds between two looks."""
MOMENT = 0.002
"""The same where nobody tells which threads sleep."""
BROKER = frozenset({"minibroker-log", "minibroker-server", "minibroker-ticker"})
"""Threads that only answer others."""
AWAKE = frozenset(b"RD")
"""What Linux says of a thread that runs or could, and of one that is at the disk."""


def wait_for_rest(patience: float, likely: float = 0.0) -> bool:
    """Return True when all other threads are at rest, and False after `patience` seconds.

    It will hardly be before `likely` seconds.

    Whatever was sent to one of them, by a socket, a queue or an event, has been dealt with then, as
    far as that goes without waiting for something outside of the process, or for time.
    """
    if likely > SHORTEST:
        time.sleep(likely)  # to look takes time from those who are at work
    end, pause = monotonic() + patience, SHORTEST
    while not _at_rest(pause):
        if monotonic() >= end:
            return False
        pause = min(2 * pause, LONGEST)
    return True


_collector = threading.Lock()
"""Held by whoever has switched it off."""


def current_frames() -> dict[int, FrameType]:
    """The innermost call of each thread, by the thread's identity.

    Nothing is collected meanwhile: Python 3.11 holds a lock that the end of an object may need, and
    would stand still for good (https://github.com/python/cpython/issues/106883).
    """
    # Not for good: who has it may be the thread that a signal has interrupted, or not be there in a
    # forked process.
    held = _collector.acquire(timeout=0.1)
    collects = gc.isenabled()
    gc.disable()
    try:
        return sys._current_frames()
    finally:
        if collects:
            gc.enable()
        if held:
            _collector.release()


def is_alone() -> bool:
    """Whether there are no threads but this one and those of brokers."""
    this = threading.current_thread()
    return all(each.name in BROKER or each is this for each in threading.enumerate())


def _sleeping(pause: float) -> bool:
    """Whether all other threads sleep for the whole of a pause. On Linux."""
    own = threading.get_native_id()
    others = [each.native_id for each in threading.enumerate() if each.native_id != own]
    before = _used(others)
    time.sleep(pause)
    # What costs more comes last: 3 files instead of 8 for each message to a client of pika.
    return _used(others) == before and not any(map(_is_awake, others)) and _used(others) == before


def _used(threads: Iterable[int | None]) -> list[int]:
    """Nanoseconds of the processor that each has had; 0 for one that has ended."""
    found = []
    for number in threads:
        try:
            # The clock of a thread, as the kernel makes its number (CPUCLOCK_PERTHREAD | _SCHED).
            found.append(time.clock_gettime_ns(~(number or 0) << 3 | 6))
        except OSError:
            found.append(0)
    return found


def _is_awake(thread: int | None) -> bool:
    try:
        file = os.open(f"{TASKS}/{thread}/stat", os.O_RDONLY)
    except OSError:  # it has ended
        return False
    try:
        line = os.read(file, 512)
    except OSError:
        return False
    finally:
        os.close(file)
    return line[line.rindex(b")") + 2] in AWAKE


def _quiet(pause: float) -> bool:
    """Whether all other threads use next to no processor during a pause. On other systems."""
    before = time.process_time_ns() - time.thread_time_ns()
    time.sleep(max(pause, MOMENT))
    return time.process_time_ns() - time.thread_time_ns() - before < 50_000


_at_rest = _sleeping if sys.platform == "linux" and Path(TASKS).exists() else _quiet


Place: TypeAlias = tuple[int, tuple[tuple[int, int], ...]]
"""Which thread or task, and where in the program it stands."""

WAITS = frozenset({"threading", "queue", "asyncio.locks", "asyncio.queues"})
"""Modules that wait for another thread or task."""
CLIENTS = frozenset({
    "aio_pika", "aiormq", "amqp", "amqpstorm", "anyio", "billiard", "celery", "dramatiq", "execnet",
    "faststream", "kombu", "minibroker", "minibroker_client", "pika", "rabbitpy", "taskiq",
    "taskiq_aio_pika", "uvicorn", "vine", "werkzeug",
})  # fmt: skip
"""Packages that wait for something to do."""


def busy_places() -> set[Place]:
    """Where other threads, and tasks of their event loops, stand in code that is nobody's client.

    To be called when all of them are at rest.
    """
    found = set()
    own = threading.get_ident()
    for thread, frame in current_frames().items():
        if thread == own:
            continue
        stack = list(callers(frame))
        loop = next(filter(None, map(_loop_of, stack)), None)
        stacks = {thread: stack} if loop is None else _tasks(loop)
        for number, frames in stacks.items():
            if _is_at_work(frames):
                found.add((number, tuple((id(each.f_code), each.f_lasti) for each in frames)))
    return found


def has_unstarted_task() -> bool:
    """Whether a task of this thread's running event loop has not had its first turn yet."""
    coroutines = [task.get_coro() for task in asyncio.all_tasks()]
    return any(
        inspect.iscoroutine(each) and inspect.getcoroutinestate(each) == inspect.CORO_CREATED
        for each in coroutines
    )


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    """A call and those that led to it, innermost first."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def module_of(frame: FrameType) -> str:
    """The name of the module whose code a call runs."""
    return str(frame.f_globals.get("__name__", ""))


def _is_at_work(frames: Iterable[FrameType]) -> bool:
    """From where it stands, innermost first, whether this is neither a client nor idle."""
    modules = [module_of(frame) for frame in frames]
    if not modules or modules[0] in WAITS:
        return False
    packages = (module.partition(".")[0] for module in modules)
    first = next((each for each in packages if each not in sys.stdlib_module_names), None)
    return first is not None and first not in CLIENTS


def _loop_of(frame: FrameType) -> asyncio.AbstractEventLoop | None:
    """The event loop that this call runs, if it does."""
    if not module_of(frame).startswith("asyncio."):
        return None
    runs = frame.f_locals.get("self")
    loop = getattr(runs, "_loop", runs)  # of an asyncio.Runner, under which uvloop shows no frame
    return loop if isinstance(loop, asyncio.AbstractEventLoop) else None


def _tasks(loop: asyncio.AbstractEventLoop) -> dict[int, list[FrameType]]:
    return {id(task): _awaited(task.get_coro()) for task in asyncio.all_tasks(loop)}


def _awaited(coroutine: Any) -> list[FrameType]:
    """Where a coroutine stands, innermost first."""
    frames: list[FrameType] = []
    while coroutine is not None:
        for kind in ("cr", "gi", "ag"):
            frame = getattr(coroutine, f"{kind}_frame", None)
            if frame is not None:
                frames.insert(0, frame)
                after = "yieldfrom" if kind == "gi" else "await"
                coroutine = getattr(coroutine, f"{kind}_{after}", None)
                break
        else:
            break
    return frames
