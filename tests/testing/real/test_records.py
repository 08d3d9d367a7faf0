"""What is known of messages, and what is not."""

from __future__ import annotations

import pytest

from minibroker import Properties
from minibroker.model.message import Message
from minibroker.recording.events import Published
from minibroker.testing.real.control_connection import FetchedEntry
from minibroker.testing.real.traffic import SentMessage
from minibroker.testing.seen import QueuedMessage


def test_a_publish_is_known_but_for_where_it_went() -> None:
    event = Published(2, 3, "client", 1000.7, "/", "e", "k", True, 0, 1, Properties(), b"1")
    seen = SentMessage(event)
    assert str(seen) == "exchange 'e', routing key 'k': b'1'"
    assert (seen.time, seen.mandatory, seen.by) == (1000, True, "channel 3 of connection 2")
    with pytest.raises(pytest.skip.Exception, match=r"^PublishedMessage\.queues: "):
        _ = seen.queues
    with pytest.raises(pytest.skip.Exception, match=r"^PublishedMessage\.unroutable: "):
        _ = seen.unroutable


def test_a_message_in_a_queue_is_known_but_for_when_it_expires() -> None:
    seen = QueuedMessage(Message("", "q", Properties(), b"1"), FetchedEntry(redelivered=True))
    assert (seen.body, seen.redelivered) == (b"1", True)
    with pytest.raises(pytest.skip.Exception, match=r"^QueuedMessage\.expires: "):
        _ = seen.expires
