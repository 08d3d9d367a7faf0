"""Distinguishing a deleted queue from one whose node is down, after a `basic.cancel`."""

from unittest import mock

import pytest

from minibroker_client.exceptions import NotFound
from minibroker_client.lifecycle.connection import ConnectionLifecycle
from minibroker_client.lifecycle.missing_queues import suspend_if_node_is_down
from minibroker_client.lifecycle.policy import BLOCKING
from minibroker_client.transport.steps import run

from .fakes import FakeChannel, FakeConnection, open_channel

REPLIES = {
    "deleted": (NotFound("NOT_FOUND - no queue 'due to timeout' in vhost '/'"), 0, False),
    "deleted and recreated": (None, 0, False),
    "node down": (NotFound("NOT_FOUND - home node of queue 'q' is down or inaccessible"), 0, True),
    "node back during the check": (None, 30, True),
    "no reply": (TimeoutError(), 1, True),
}


@pytest.mark.parametrize(("error", "seconds", "waits"), REPLIES.values(), ids=REPLIES)
def test_a_cancelled_consumer_waits_only_for_a_node(error, seconds, waits):
    connection = ConnectionLifecycle(BLOCKING)
    run(connection.establish(FakeConnection(), 0))
    channel, times = open_channel(connection, "q"), iter([0, seconds])
    with mock.patch.object(FakeChannel, "call", side_effect=error):
        assert run(suspend_if_node_is_down(channel, "q", lambda: next(times))) is waits
    assert ("q" in channel.consumers.missing) is waits
