"""Interrupting a long poll loses none of its messages. These tests need no SQS server."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.remote.sqs.polls import Polls

if TYPE_CHECKING:
    from collections.abc import Callable

TIMEOUT = 100


class Service:
    """Answers polls when it is told to."""

    def __init__(self) -> None:
        self.returned: list[Any] = []
        self.asked = threading.Event()
        self.answers = threading.Event()
        self.polls = Polls(self.returned.append)

    def receive(self) -> Any:
        self.asked.set()
        assert self.answers.wait(TIMEOUT)
        return ["message"]

    def when_asked(self, *steps: Callable[[], object]) -> threading.Thread:
        def run() -> None:
            assert self.asked.wait(TIMEOUT)
            for step in steps:
                step()

        thread = threading.Thread(target=run)
        thread.start()
        return thread


def test_the_caller_receives_the_result() -> None:
    service = Service()
    thread = service.when_asked(service.answers.set)
    assert service.polls.poll(service.receive) == ["message"]
    thread.join(TIMEOUT)
    service.polls.wait_for_abandoned()
    assert service.returned == []


def test_the_caller_receives_the_error() -> None:
    def fails() -> Any:
        raise ValueError("no such queue")

    with pytest.raises(ValueError, match="no such queue"):
        Service().polls.poll(fails)


def test_messages_received_after_an_interrupt_are_requeued_before_the_wait_ends() -> None:
    service = Service()
    thread = service.when_asked(service.polls.interrupt)
    assert service.polls.poll(service.receive) == []
    thread.join(TIMEOUT)
    assert service.returned == []
    service.answers.set()
    service.polls.wait_for_abandoned()
    assert service.returned == [["message"]]
