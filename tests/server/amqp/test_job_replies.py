"""Replies to job requests obey the connection's write limit."""

from __future__ import annotations

import pytest

from minibroker.server.protocol import MAX_REPLY_BACKLOG
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ...support.waiting import wait_until

REQUESTS = 8
BODY_SIZE = MAX_REPLY_BACKLOG * 2 // 3


@pytest.fixture
def paused(client):
    """Return a client that has sent several requests for a large page, and read no reply."""
    client.declare(1, "jobs")
    client.publish(1, bytes(BODY_SIZE), key="jobs")
    request = method_frame(1, spec.JobsRequest("list", "jobs", states="ready", limit=1))
    client.server.receive(request * REQUESTS)
    wait_until(lambda: client.server.job_requests.is_paused)
    return client


def test_requests_wait_while_replies_are_unread(paused):
    assert 2 * BODY_SIZE < len(paused.raw()) < 3 * BODY_SIZE


def test_every_request_is_answered_once_the_client_reads(paused):
    replies = []

    def has_all_replies():
        replies.extend(it for it in paused.read() if isinstance(it.method, spec.JobsRequestOk))
        return len(replies) == REQUESTS

    wait_until(has_all_replies)
