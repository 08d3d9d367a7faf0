"""Long polls that continue after `lease` returns. The tests decide when SQS answers them."""

from __future__ import annotations

import threading
from collections import defaultdict
from queue import SimpleQueue

import pytest

from minibroker_client.backends.sqs import polls
from minibroker_client.remote.driver import DriverError

from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, declare, lease, outgoing, put
from .conftest import fail, requests


class HeldPolls:
    """Holds back a driver's long polls until `answer` is called."""

    def __init__(self, driver):
        self.driver = driver
        self.asked = SimpleQueue()
        self._gates = defaultdict(threading.Event)
        self._ended = False
        driver._clients.polling.receive_message = self._receive

    def _receive(self, **asked):
        self.asked.put(asked)
        assert self._gates[asked["QueueUrl"]].wait(TIMEOUT)
        if self._ended:
            return {}
        return self.driver.client.receive_message(**asked | {"WaitTimeSeconds": 0})

    def start(self, *levels, limit=10):
        """Make a call that times out, and return the requests of the long polls that it starts."""
        for level in levels:
            self._gates[self.driver.urls[level]].clear()
        while not all(map(self.driver._polls.is_polling, levels)):
            assert self.driver.lease_levels([(levels, limit)], 0.05) == []
        return [self.asked.get(timeout=TIMEOUT) for _ in levels]

    def answer(self, queue="q"):
        """Let a poll receive the ready messages, and return its thread."""
        poll = self.driver._polls._latest[queue]
        self._gates[self.driver.urls[queue]].set()
        wait_until(lambda: poll.answered)
        return poll.thread

    def end(self):
        self._ended = True
        for gate in self._gates.values():
            gate.set()


@pytest.fixture
def held(driver, monkeypatch):
    monkeypatch.setattr(polls, "HOLD_FRACTION", TIMEOUT)
    monkeypatch.setattr(polls, "ABANDONED_POLL_TIMEOUT", TIMEOUT)
    held = HeldPolls(driver)
    yield held
    held.end()


@pytest.mark.parametrize("as_levels", [False, True])
def test_short_waits_share_one_long_poll_per_queue(driver, held, as_levels):
    declare(driver, "r")
    assert [each["WaitTimeSeconds"] for each in held.start("q", "r")] == [20, 20]
    short_polls = requests(driver, "ReceiveMessage")
    for _ in range(5):
        wanted = [(("q", "r"), 1)] if as_levels else [(("q",), 1), (("r",), 1)]
        assert driver.lease_levels(wanted, 0.001) == []
    assert short_polls == []
    assert held.asked.empty()


def test_the_lease_starts_when_a_later_call_takes_the_message(driver, held):
    [asked] = held.start("q")
    put(driver, b"x")
    held.answer()
    assert driver.size("q") == 1
    changes = requests(driver, "ChangeMessageVisibilityBatch")
    assert bodies(driver.lease([("q", 1)], TIMEOUT)) == [b"x"]
    assert (asked["VisibilityTimeout"], changes[0]["Entries"][0]["VisibilityTimeout"]) == (5, 30)


def test_a_message_that_is_visible_again_is_not_handed_out(driver, held):
    held.start("q")
    put(driver, b"x")
    held.answer()
    driver._polls._latest["q"].visible_at = 0
    assert lease(driver) == []


def test_levels_share_the_limit_and_the_highest_comes_first(driver, held):
    declare(driver, "q.p1")
    held.start("q.p1", "q")
    driver.put([outgoing(b"low"), outgoing(b"low"), outgoing(b"high", "q.p1")])
    held.answer("q")
    held.answer("q.p1")
    found = [bodies(driver.lease_levels([(("q.p1", "q"), 1)], TIMEOUT)) for _ in range(3)]
    assert found == [[b"high"], [b"low"], [b"low"]]


@pytest.mark.parametrize("ending", ["interrupt", "close"])
@pytest.mark.parametrize("arrives_first", [False, True])
def test_messages_are_put_back_uncounted_after_a_cancel_or_close(
    driver, open_driver, held, ending, arrives_first
):
    other = open_driver()
    held.start("q")
    put(other, b"x")
    if arrives_first:
        held.answer()
    getattr(driver, ending)()
    if not arrives_first:
        held.answer().join(TIMEOUT)
    assert [(each.message.body, each.deliveries) for each in lease(other)] == [(b"x", 0)]


def test_messages_that_no_call_takes_are_put_back(driver, open_driver, held, monkeypatch):
    monkeypatch.setattr(polls, "HOLD_FRACTION", 0)
    held.start("q")
    put(driver, b"x")
    held.answer().join(TIMEOUT)
    assert bodies(lease(open_driver())) == [b"x"]


def test_a_new_consumer_takes_over_an_abandoned_poll(driver, held):
    held.start("q")
    driver.interrupt()
    assert driver.lease([("q", 1)], TIMEOUT) == []  # the interrupt ends one wait
    assert driver.lease([("q", 1)], 0.05) == []
    put(driver, b"x")
    held.answer()
    assert bodies(driver.lease([("q", 1)], TIMEOUT)) == [b"x"]


def test_a_later_call_raises_the_error_of_a_poll(driver, held):
    held.start("q")
    fail(driver.client, "receive_message", "InternalError")
    held.answer()
    with pytest.raises(DriverError, match="InternalError"):
        driver.lease([("q", 1)], TIMEOUT)
