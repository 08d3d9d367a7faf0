from __future__ import annotations

import secrets
from typing import Any

import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.remote import deduplication
from minibroker_client.remote.deduplication import name_of, note_leased
from minibroker_client.remote.driver import Leased


def message(**values: Any) -> Message:
    return Message("", "q", Properties(**values), b"")


def test_a_resent_message_has_the_same_deduplication_id() -> None:
    name = secrets.token_hex(8)
    assert name_of(message(message_id=name)) == name
    assert name_of(message(message_id=name)) == name
    assert name_of(message()) != name_of(message())


def test_a_message_that_was_in_a_queue_gets_a_new_id_each_time() -> None:
    name = secrets.token_hex(8)
    dead = message(message_id=name, headers={"x-death": []})
    names = {name, name_of(dead), name_of(dead)}
    note_leased([Leased("q", None, message(message_id=name))])
    names |= {name_of(message(message_id=name)) for _ in range(2)}
    assert len(names) == 5


def test_the_most_recently_leased_ids_are_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deduplication, "MOST", 2)
    names = [secrets.token_hex(8) for _ in range(3)]
    leases = [Leased("q", None, message(message_id=name)) for name in names]
    note_leased([*leases[:2], leases[0], leases[2]])
    sent = [name_of(each.message) == name for name, each in zip(names, leases, strict=True)]
    assert sent == [False, True, False]
