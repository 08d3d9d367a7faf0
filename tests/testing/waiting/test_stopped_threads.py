"""No thread deadlocks on another thread that is suspended inside the test kit.

A thread can be suspended there by a signal handler or garbage collection that re-enters the same
code. A forked process has the same problem, because it inherits every lock that was held.
"""

from __future__ import annotations

import gc
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

import minibroker.testing
from minibroker.common import time_slices
from minibroker.testing import TestBroker
from minibroker.testing.control import Endpoint
from minibroker.testing.patches import addresses
from minibroker.testing.waiting import pika_connections
from minibroker.testing.waiting.threads import current_frames

KIT = str(Path(minibroker.testing.__file__).parent)
DEADLOCK_TIMEOUT = 20.0


@contextmanager
def suspended_at(call: Callable[[], object], line: int) -> Iterator[bool]:
    """Run `call` in a thread, and suspend it at the n-th line that it executes in the test kit.

    Yield whether the call reached that line.
    """
    suspended, resume, lines = threading.Event(), threading.Event(), count()

    def trace(frame, event, _):
        if not frame.f_code.co_filename.startswith(KIT):
            return None
        if event == "line" and next(lines) == line:
            suspended.set()
            resume.wait(DEADLOCK_TIMEOUT)
        return trace

    def run() -> None:
        sys.settrace(trace)
        call()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    while thread.is_alive() and not suspended.wait(0.001):
        pass
    try:
        yield suspended.is_set()
    finally:
        resume.set()
        thread.join(DEADLOCK_TIMEOUT)


def finishes(call: Callable[[], object]) -> bool:
    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    thread.join(DEADLOCK_TIMEOUT)
    return not thread.is_alive()


def look_up() -> None:
    socket.getaddrinfo("127.0.0.1", 5672)


def redirect_address() -> None:
    with addresses.redirected("rabbitmq.invalid", 5672, 1):
        assert socket.getaddrinfo("rabbitmq.invalid", 5672)[0][4] == ("127.0.0.1", 1)


def close_loops() -> None:
    pika_connections._tracked.append(SimpleNamespace())
    pika_connections.close_loops()


@pytest.mark.integration
@pytest.mark.parametrize("call", [look_up, redirect_address, close_loops, current_frames])
def test_suspended_thread_does_not_block_another_at_any_line(call) -> None:
    with addresses.redirected("other.invalid", 5672, 1):
        for line in count():
            with suspended_at(call, line) as suspended:
                assert finishes(call)
            if not suspended:
                break
    assert line > 2


def test_garbage_collection_is_reenabled_after_concurrent_stack_inspection() -> None:
    for line in range(8):
        with suspended_at(current_frames, line):
            second = suspended_at(current_frames, 4)
            second.__enter__()
        second.__exit__(None, None, None)
        assert gc.isenabled()


def test_endpoint_closed_before_its_thread_starts_shuts_down(monkeypatch) -> None:
    begin, run = threading.Event(), Endpoint._run
    monkeypatch.setattr(Endpoint, "_run", lambda self: begin.wait(DEADLOCK_TIMEOUT) and run(self))
    endpoint = Endpoint(lambda *_: None)
    threading.Timer(0.05, begin.set).start()
    assert finishes(endpoint.close)


@pytest.mark.integration
def test_wait_for_a_server_times_out_while_holding_the_broker_lock(monkeypatch) -> None:
    monkeypatch.setattr("minibroker.testing.waiting.unread_bytes.SERVER_REPLY_TIMEOUT", 0.01)
    monkeypatch.setattr("minibroker.testing.faults.kill.SERVER_REPLY_TIMEOUT", 0.01)
    with TestBroker() as broker:
        server = broker.server
        with broker._model.lock:
            server.call_soon(lambda _: broker.published())  # the query needs the broker lock
            began = time.monotonic()
            with pytest.raises(AssertionError, match="is not responding"):
                broker.settle(0.01)
            with pytest.raises(TimeoutError):
                broker.kill()
            assert time.monotonic() - began < DEADLOCK_TIMEOUT


def test_incremental_work_progresses_even_if_the_lock_is_slow(monkeypatch) -> None:
    now = [0.0]

    class LateLock:
        def __enter__(self) -> None:
            now[0] += 1
            assert now[0] < 10

        def __exit__(self, *_: object) -> None: ...

    monkeypatch.setattr(time_slices, "monotonic", lambda: now[0])
    steps = iter([True, True, False])
    time_slices.run_in_slices(LateLock(), lambda: next(steps))
    assert next(steps, "done") == "done"


# -- Inspecting other threads' stacks
