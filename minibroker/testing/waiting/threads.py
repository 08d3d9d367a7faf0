"""Detects whether the other threads and tasks of this process are idle or working.

On Linux the check is exact: threads are idle if all of them are sleeping and none ran during the
check. A runnable thread that is waiting for a CPU is not idle, so system load does not affect the
result. On other platforms, threads are idle if they make no progress for a short period. Whether a
sleeping thread is in the middle of some work is inferred from its stack.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from itertools import dropwhile, pairwise
from pathlib import Path
from types import FrameType
from typing import Any

from ...common.green import patches_threads
from ...common.real_time import monotonic
from ..libraries import (
    HANDLER_CALLER,
    JOB_PAUSES,
    START_UPS,
    Role,
    callers,
    module_of,
    role_of,
    role_of_module,
)
from ..patches.origins import BROKER_THREADS
from .greenlets import greenlets

TASKS = "/proc/self/task"
IDLE_IS_EXACT = sys.platform == "linux" and Path(TASKS).exists()
"""Whether the system reports the state of each thread."""
MIN_POLL_INTERVAL, MAX_POLL_INTERVAL = 0.00005, 0.001
"""The minimum and maximum time between checks, in seconds."""
CPU_SAMPLE_INTERVAL = 0.002
"""The minimum sampling period, in seconds, on platforms that do not expose thread states."""
RUNNABLE_STATES = frozenset(b"RD")
"""The Linux thread states for running or runnable (R) and waiting for disk I/O (D)."""


def wait_until_idle(timeout: float, initial_delay: float = 0.0) -> bool:
    """Wait until all other threads are idle.

    At that point they have processed all input from sockets, queues and events, as far as is
    possible without waiting for another process or a timer.

    Args:
        timeout: Maximum time to wait, in seconds.
        initial_delay: Time to sleep before the first check, in seconds.

    Returns:
        True if the threads are idle, or False if the timeout expired.
    """
    if initial_delay > MIN_POLL_INTERVAL:
        time.sleep(initial_delay)  # checking takes CPU time from the working threads
    end, pause = monotonic() + timeout, MIN_POLL_INTERVAL
    while not _all_idle(pause):
        if monotonic() >= end:
            return False
        pause = min(2 * pause, MAX_POLL_INTERVAL)
    return True


def current_frames() -> dict[int, FrameType]:
    """Return the current frame of each thread and suspended greenlet, by thread ID."""
    green = greenlets()
    if green is None:
        return sys._current_frames()
    return green.frames() if patches_threads() else green.frames() | sys._current_frames()


def has_no_other_threads() -> bool:
    """Return whether the only threads are the calling thread and broker threads."""
    if greenlets() is not None:
        return False
    this = threading.current_thread()
    return all(each.name in BROKER_THREADS or each is this for each in threading.enumerate())


def _all_sleeping(pause: float) -> bool:
    """Return whether all other threads stay asleep for `pause` seconds. Linux only."""
    own = threading.get_native_id()
    others = [each.native_id for each in threading.enumerate() if each.native_id != own]
    before = _cpu_times(others)
    time.sleep(pause)
    # Run the expensive check late: it then reads 3 files per message to a pika client, not 8.
    return (
        _cpu_times(others) == before
        and not any(map(_is_awake, others))
        and _cpu_times(others) == before
    )


def _cpu_times(threads: Iterable[int | None]) -> list[int]:
    """Return the CPU time of each thread in nanoseconds, or 0 for a thread that has exited."""
    found = []
    for number in threads:
        try:
            # The thread's CPU clock ID, as the kernel encodes it (CPUCLOCK_PERTHREAD | _SCHED).
            found.append(time.clock_gettime_ns(~(number or 0) << 3 | 6))
        except OSError:
            found.append(0)
    return found


def _is_awake(thread: int | None) -> bool:
    try:
        file = os.open(f"{TASKS}/{thread}/stat", os.O_RDONLY)
    except OSError:  # the thread has exited
        return False
    try:
        line = os.read(file, 512)
    except OSError:
        return False
    finally:
        os.close(file)
    return line[line.rindex(b")") + 2] in RUNNABLE_STATES


def _no_progress(pause: float) -> bool:
    """Return whether other threads stand still during a pause. Portable fallback."""
    positions, before = _positions(), time.process_time_ns() - time.thread_time_ns()
    time.sleep(max(pause, CPU_SAMPLE_INTERVAL))
    used = time.process_time_ns() - time.thread_time_ns() - before
    # Windows counts CPU time in ticks of 16 ms, which miss most short bursts of work.
    return used < 50_000 and _positions() == positions


def _positions() -> set[tuple[FrameType, int]]:
    """Return the innermost frame of each other thread, with its current instruction."""
    frames = current_frames()
    del frames[threading.get_ident()]
    return {(frame, frame.f_lasti) for frame in frames.values()}


def _all_idle(pause: float) -> bool:
    green = greenlets()
    if green is not None and not green.stay_idle(pause):
        return False
    return patches_threads() or (_all_sleeping if IDLE_IS_EXACT else _no_progress)(pause)


type StackPosition = tuple[int, tuple[tuple[int, int], ...]]
"""The ID of a thread or task, and the code position of each frame on its stack."""

WAITING_MODULES = frozenset({
    "threading", "queue", "asyncio.locks", "asyncio.queues", "eventlet.event", "eventlet.queue",
    "eventlet.semaphore",
})  # fmt: skip
"""Modules in which a thread or task waits for another one."""


def busy_positions() -> set[StackPosition]:
    """Return the call stack of each other thread or asyncio task that is waiting in user code.

    Call this only when all other threads are idle.
    """
    return {
        (number, tuple((id(each.f_code), each.f_lasti) for each in frames))
        for number, frames in _user_stacks()
    }


def running_callbacks(in_own_loop: bool = False) -> set[FrameType]:
    """Return the frame of each user function that an AMQP client has called in another thread.

    `in_own_loop` includes the other tasks of the caller's event loop.
    """
    found = set()
    own = _tasks(asyncio.get_running_loop()) if in_own_loop else {}
    own.pop(id(asyncio.current_task()) if own else 0, None)
    for _, frames in [*_user_stacks(), *(it for it in own.items() if _is_in_user_code(it[1]))]:
        outside = [each for each in frames if role_of(each) is not Role.RUNTIME]
        called = next((each for each in pairwise(outside) if role_of(each[1]) is not Role.USER), ())
        if called and role_of(called[1]) is Role.CLIENT:
            found.add(called[0])
    return found


def _user_stacks() -> Iterator[tuple[int, list[FrameType]]]:
    """Yield the ID and the frames of each other thread or task that is in user code."""
    own = threading.get_ident()
    for thread, frame in current_frames().items():
        if thread == own:
            continue
        stack = list(callers(frame))
        loop = next(filter(None, map(_loop_of, stack)), None)
        stacks = {thread: stack} if loop is None else _tasks(loop)
        yield from (each for each in stacks.items() if _is_in_user_code(each[1]))


def has_blocked_handler() -> bool:
    """Return whether a `Worker` has called a handler that is waiting for another thread or task."""
    for _, frames in all_stacks():
        called = dropwhile(lambda it: not module_of(it).startswith(HANDLER_CALLER), frames[::-1])
        if Role.USER in map(role_of, called) and not _is_in_user_code(frames):
            return True
    return False


def is_starting_up() -> bool:
    """Return whether a framework is in a part of its start-up that must not be interrupted."""
    frames = (each for thread in current_frames().values() for each in callers(thread))
    return any(f"{module_of(each)}.{each.f_code.co_name}" in START_UPS for each in frames)


def all_stacks() -> Iterator[tuple[str, list[FrameType]]]:
    """Yield the name and the frames of each thread, or of its tasks if it runs an event loop."""
    names = {each.ident: each.name for each in threading.enumerate()}
    for thread, frame in sorted(
        current_frames().items(), key=lambda it: it[0] != threading.main_thread().ident
    ):
        name, stack = f"thread {names.get(thread, thread)}", list(callers(frame))
        loop = next(filter(None, map(_loop_of, stack)), None)
        if loop is not None:
            yield from ((f"a task in {name}", each) for each in _tasks(loop).values())
        yield name, stack


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that is running in this thread, if any."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def has_unstarted_task() -> bool:
    """Return whether this thread's running event loop has a task that has not started yet."""
    coroutines = [task.get_coro() for task in asyncio.all_tasks()]
    return any(
        inspect.iscoroutine(each) and inspect.getcoroutinestate(each) == inspect.CORO_CREATED
        for each in coroutines
    )


def _is_in_user_code(frames: list[FrameType]) -> bool:
    """Return whether a stack (innermost frame first) is in user code, not in a client or a wait."""
    modules = [each for each in map(module_of, frames) if not each.startswith("eventlet.hubs")]
    if not modules or modules[0] in WAITING_MODULES:
        return False
    if any(f"{module_of(each)}.{each.f_code.co_name}" in JOB_PAUSES for each in frames[:2]):
        return True
    roles = (each for each in map(role_of_module, modules) if each is not Role.RUNTIME)
    return next(roles, None) is Role.USER


def _loop_of(frame: FrameType) -> asyncio.AbstractEventLoop | None:
    """Return the event loop that a frame is running, if any."""
    if not module_of(frame).startswith("asyncio."):
        return None
    runs = frame.f_locals.get("self")
    loop = getattr(runs, "_loop", runs)  # asyncio.Runner's loop: uvloop has no frame of its own
    return loop if isinstance(loop, asyncio.AbstractEventLoop) else None


def _tasks(loop: asyncio.AbstractEventLoop) -> dict[int, list[FrameType]]:
    tasks = asyncio.all_tasks(loop)
    stacks = {id(task): _coroutine_stack(task.get_coro()) for task in tasks}
    for task in tasks:  # aio-pika runs a callback in a separate task, which its caller awaits
        frames, awaited = stacks[id(task)], id(getattr(task, "_fut_waiter", None))
        if frames and module_of(frames[0]) == "aio_pika.queue" and stacks.get(awaited):
            stacks[awaited].append(frames[0])
    return stacks


def _coroutine_stack(coroutine: Any) -> list[FrameType]:
    """Return the frames of a suspended coroutine, innermost first."""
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
