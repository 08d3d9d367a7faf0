from __future__ import annotations

import secrets
from typing import Any

import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.core import deduplication
from minibroker_client.backends.core.deduplication import deduplication_id, record_leased_ids
from minibroker_client.remote.driver import Leased


def message(**values: Any) -> Message:
    return Message("", "q", Properties(**values), b"")


def test_a_resent_message_has_the_same_deduplication_id() -> None:
    name = secrets.token_hex(8)
    assert deduplication_id(message(message_id=name)) == name
    assert deduplication_id(message(message_id=name)) == name
    assert deduplication_id(message()) != deduplication_id(message())


def test_a_message_that_was_in_a_queue_gets_a_new_id_each_time() -> None:
    name = secrets.token_hex(8)
    dead = message(message_id=name, headers={"x-death": []})
    names = {name, deduplication_id(dead), deduplication_id(dead)}
    record_leased_ids([Leased("q", None, message(message_id=name))])
    names |= {deduplication_id(message(message_id=name)) for _ in range(2)}
    assert len(names) == 5


def test_the_most_recently_leased_ids_are_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deduplication, "MAX_CACHED_IDS", 2)
    names = [secrets.token_hex(8) for _ in range(3)]
    leases = [Leased("q", None, message(message_id=name)) for name in names]
    record_leased_ids([*leases[:2], leases[0], leases[2]])
    sent = [
        deduplication_id(each.message) == name for name, each in zip(names, leases, strict=True)
    ]
    assert sent == [False, True, False]
