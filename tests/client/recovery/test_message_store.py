"""The store for unconfirmed messages, in memory and in a directory."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pytest

from minibroker_client.exceptions import OperationalError
from minibroker_client.outbox.spool import StoredMessage
from minibroker_client.outbox.store import MessageStore

if TYPE_CHECKING:
    from pathlib import Path

VALUES = {
    "message_id": "1", "headers": {"a": [1, {"b": None}]}, "priority": 3, "expiration": "5",
    "timestamp": datetime(2020, 1, 1, tzinfo=UTC),
}  # fmt: skip


def test_memory_keeps_the_order_and_counts() -> None:
    store = MessageStore()
    keys = [store.add(StoredMessage("e", "k", body, VALUES, False)) for body in (b"12", b"345")]
    assert (len(store), store.size) == (2, 5)
    assert [key for key, _ in store.pending()] == keys
    store.remove(keys[0])
    assert (len(store), store.size) == (1, 3)
    store.close()


def test_pending_messages_survive_reopening_and_finished_ones_do_not(tmp_path: Path) -> None:
    directory = str(tmp_path / "spool")
    store = MessageStore(directory)
    messages = [
        StoredMessage("e", "k", b"%d" % number, VALUES, mandatory=True) for number in range(4)
    ]
    keys = [store.add(each) for each in messages]
    store.remove(keys[1])
    assert (len(store), store.size) == (3, 3)
    store.close()
    again = MessageStore(directory)
    assert [each for _, each in again.pending()] == [messages[0], *messages[2:]]
    again.add(messages[1])
    assert [each.body for _, each in again.pending()] == [b"0", b"2", b"3", b"1"]
    again.close()


def test_a_directory_that_cannot_be_opened_is_named(tmp_path: Path) -> None:
    (tmp_path / "spool").write_text("a file")
    with pytest.raises(OperationalError, match="spool"):
        MessageStore(str(tmp_path / "spool"))
