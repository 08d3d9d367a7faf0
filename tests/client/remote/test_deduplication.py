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


def test_what_a_publisher_sends_again_has_the_same_name() -> None:
    name = secrets.token_hex(8)
    assert name_of(message(message_id=name)) == name
    assert name_of(message(message_id=name)) == name
    assert name_of(message()) != name_of(message())


def test_what_has_been_in_a_queue_has_another_name_each_time() -> None:
    name = secrets.token_hex(8)
    dead = message(message_id=name, headers={"x-death": []})
    names = {name, name_of(dead), name_of(dead)}
    note_leased([Leased("q", None, message(message_id=name))])
    names |= {name_of(message(message_id=name)) for _ in range(2)}
    assert len(names) == 5


def test_the_messages_that_were_leased_last_are_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deduplication, "MOST", 2)
    names = [secrets.token_hex(8) for _ in range(3)]
    leases = [Leased("q", None, message(message_id=name)) for name in names]
    note_leased([*leases[:2], leases[0], leases[2]])
    sent = [name_of(each.message) == name for name, each in zip(names, leases, strict=True)]
    assert sent == [False, True, False]
