"""The background thread that polls socket connections."""

from __future__ import annotations

import threading

import pytest

from minibroker_client.network.background import BackgroundThread

from ...support.waiting import wait_until


class FakeConnection:
    """A stub connection that signals each poll."""

    def __init__(self, *, busy: int = 0, fails: bool = False) -> None:
        self.busy = busy
        self.fails = fails
        self.polled = threading.Semaphore(0)
        self.flushed_at_exit = self.is_forked = False

    def poll(self, now: float) -> bool:
        self.thread = threading.current_thread()
        self.polled.release()
        if self.fails:
            raise KeyError("broken")
        self.busy -= 1
        return self.busy > 0

    def next_poll_time(self) -> float:
        return float("inf")

    def flush_at_exit(self) -> None:
        self.flushed_at_exit = True
        if self.fails:
            raise KeyError("broken")

    def forked(self) -> None:
        self.is_forked = True


def polled(connection: FakeConnection, times: int) -> bool:
    return all(connection.polled.acquire(timeout=20) for _ in range(times))


def test_a_connection_with_pending_data_is_polled_repeatedly() -> None:
    background = BackgroundThread()
    connection = FakeConnection(busy=5)
    background.add(connection)
    assert polled(connection, 5)
    background.remove(connection)


@pytest.mark.integration
def test_wake_makes_the_sleeping_thread_poll() -> None:
    background = BackgroundThread()
    connection = FakeConnection()
    background.add(connection)
    assert polled(connection, 1)
    wait_until(lambda: not background.awake)
    background.wake()
    assert polled(connection, 1)
    background.remove(connection)


def test_a_failing_connection_does_not_stop_polling_of_the_rest(
    caplog: pytest.LogCaptureFixture,
) -> None:
    background = BackgroundThread()
    broken, whole = FakeConnection(fails=True), FakeConnection()
    background.add(broken)
    background.add(whole)
    assert polled(broken, 2)
    assert polled(whole, 1)
    assert "background poll of" in caplog.text
    background.remove(broken)
    background.remove(whole)


def test_the_thread_exits_with_the_last_connection_and_restarts() -> None:
    background = BackgroundThread()
    first = FakeConnection()
    background.add(first)
    assert polled(first, 1)
    thread = first.thread
    background.remove(first)
    thread.join(20)
    assert not thread.is_alive()
    second = FakeConnection()
    background.add(second)
    assert polled(second, 1)
    background.remove(second)


def test_a_connection_that_is_added_while_the_thread_exits_is_polled() -> None:
    class Exiting(BackgroundThread):
        def _poll_while_connected(self) -> None:
            super()._poll_while_connected()
            if added_late:
                self.add(added_late.pop())

    background, first, second = Exiting(), FakeConnection(), FakeConnection()
    added_late = [second]
    background.add(first)
    assert polled(first, 1)
    background.remove(first)
    assert polled(second, 1)
    background.remove(second)


def test_process_exit_and_fork_notify_all_connections() -> None:
    background = BackgroundThread()
    broken, whole = FakeConnection(fails=True), FakeConnection()
    background._connections.update((broken, whole))
    background.flush_at_exit()
    assert broken.flushed_at_exit
    assert whole.flushed_at_exit
    background.forked()
    assert whole.is_forked
    assert not list(background._connections)
