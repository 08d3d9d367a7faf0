"""`PendingAnswer`, the future for one broker reply."""

from __future__ import annotations

import pytest

from minibroker_client.network.protocol.shell import PendingAnswer


def test_a_reply_is_converted_and_the_callback_runs() -> None:
    completed: list[PendingAnswer] = []
    pending = PendingAnswer("queue.declare", lambda answer: answer + 1)
    pending.callback = lambda: completed.append(pending)
    assert not pending.done
    pending.succeed(1)
    assert pending.result() == 2
    assert completed == [pending]


def test_a_reply_without_a_conversion_is_returned_unchanged() -> None:
    pending = PendingAnswer("basic.qos")
    pending.succeed("ok")
    assert pending.result() == "ok"


def test_an_error_is_raised_unless_a_reply_arrived_first() -> None:
    pending = PendingAnswer("basic.get")
    pending.fail(KeyError("x"))
    with pytest.raises(KeyError):
        pending.result()
    done = PendingAnswer("basic.get")
    done.succeed(1)
    done.fail(KeyError("x"))
    assert done.result() == 1
