"""`StopFlag` waits without polling, and a signal ends the wait at any moment."""

import signal
import socket
import threading
import time

import pytest

from minibroker.common.stop_flag import StopFlag

from ..support.tracing import run_traced
from ..support.waiting import TIMEOUT, wait_until


@pytest.fixture
def flag():
    flag = StopFlag()
    before = signal.signal(signal.SIGTERM, lambda *_: flag.set())
    descriptor = signal.set_wakeup_fd(-1)
    yield flag
    signal.signal(signal.SIGTERM, before)
    assert signal.set_wakeup_fd(descriptor) == -1


def signal_at(line):
    """Return a trace function that raises SIGTERM at a line, or else just before the wait."""
    left = line

    def trace(frame, event, _):
        nonlocal left
        if event == "line":
            left = min(left - 1, 0) if "left" in frame.f_locals else left - 1
            if left == 0:
                signal.raise_signal(signal.SIGTERM)
        return trace

    return trace


def test_signal_at_any_line_of_the_wait_ends_it(flag):
    for line in range(1, 100):
        flag._is_set, start = False, time.monotonic()
        assert run_traced(signal_at(line), flag.wait, TIMEOUT)
        assert time.monotonic() - start < TIMEOUT


@pytest.mark.parametrize("by_signal", [False, True])
def test_another_thread_ends_the_wait_without_polling(flag, monkeypatch, by_signal):
    """A signal that another thread receives interrupts no system call, as on Windows."""

    def end():
        wait_until(lambda: flag._writer is not None and waits)
        signal.raise_signal(signal.SIGTERM) if by_signal else flag.set()

    waits, settimeout = [], socket.socket.settimeout
    monkeypatch.setattr(
        socket.socket, "settimeout", lambda *a: (settimeout(*a), waits.append(a[1]))
    )
    thread = threading.Thread(target=end)
    thread.start()
    assert flag.wait(TIMEOUT)
    thread.join()
    assert min(waits) > 1


def test_wait_leaves_the_signals_of_an_event_loop_alone(flag):
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.setblocking(False)
        signal.set_wakeup_fd(writer.fileno())
        try:
            assert run_traced(signal_at(1000), flag.wait, TIMEOUT)
        finally:
            assert signal.set_wakeup_fd(-1) == writer.fileno()
        assert reader.recv(1) == bytes([signal.SIGTERM])


@pytest.mark.parametrize("seconds", [0, 0.001, 0.06])
def test_without_a_signal_the_wait_times_out(flag, seconds):
    assert not flag.wait(seconds)
    assert not flag.is_set()
