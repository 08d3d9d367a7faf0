from __future__ import annotations

import json
from typing import Any

import msgpack
import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.redis.layouts import SortedLayout, StreamLayout, choose_layout
from minibroker_client.remote.driver import Outgoing, QueueInfo

MESSAGE = Message("e", "k", Properties(priority=9, type="t"), b"\xff")
PLAIN = {"body": b"\xff", "exchange": "e", "routing_key": "k", "type": "t", "priority": "9"}


def layout(**arguments: Any) -> Any:
    return choose_layout(QueueInfo("q", arguments), "p:{q}")


@pytest.mark.parametrize(
    ("arguments", "kind"),
    [
        ({}, StreamLayout),
        ({"x-redis-layout": "stream"}, StreamLayout),
        ({"x-redis-layout": "sorted"}, SortedLayout),
        ({"x-max-priority": 5}, SortedLayout),
        ({"x-max-priority": 0}, SortedLayout),
    ],
)
def test_priorities_or_the_layout_argument_select_sorted_sets(
    arguments: dict[str, Any], kind: type
) -> None:
    assert type(layout(**arguments)) is kind


def test_an_unknown_layout_is_rejected_by_name() -> None:
    with pytest.raises(ValueError, match="queue 'q': x-redis-layout must be 'stream' or 'sorted'"):
        layout(**{"x-redis-layout": "list"})


@pytest.mark.parametrize("arguments", [{}, {"x-redis-layout": "sorted"}])
def test_all_keys_of_a_queue_are_in_one_slot_of_a_cluster(arguments: dict[str, Any]) -> None:
    found = layout(**arguments)
    assert len({*found.keys, *found.counters}) == len(found.keys) + len(found.counters)
    assert all(each.startswith("p:{q}") for each in (*found.keys, *found.counters))


def test_an_entry_of_a_stream_has_a_field_for_each_property() -> None:
    step, command = layout().put(Outgoing("q", MESSAGE, 1234))
    assert step is None
    assert command[:3] == ["XADD", "p:{q}", "*"]
    fields = dict(zip(command[3::2], command[4::2], strict=True))
    assert fields == {**PLAIN, "expires": "1234"}


def test_a_delayed_message_is_held_with_its_delay() -> None:
    step, (delay, packed) = layout().put(Outgoing("q", MESSAGE, None, 500))
    assert (step, delay) == ("hold", 500)
    pairs = msgpack.unpackb(packed, raw=True)
    assert dict(zip(pairs[::2], pairs[1::2], strict=True))[b"body"] == b"\xff"


@pytest.mark.parametrize(("highest", "priority"), [(5, 5), (255, 9), (0, 0)])
def test_a_priority_is_capped_at_the_queues_maximum(highest: int, priority: int) -> None:
    step, arguments = layout(**{"x-max-priority": highest}).put(Outgoing("q", MESSAGE))
    assert (step, arguments[:2]) == ("put", [0, priority])


def test_a_message_round_trips() -> None:
    stream, in_sets = layout(), layout(**{"x-redis-layout": "sorted"})
    _, command = stream.put(Outgoing("q", MESSAGE, 1234))
    fields = [each.encode() if isinstance(each, str) else each for each in command[3:]]
    _, arguments = in_sets.put(Outgoing("q", MESSAGE, 1234))
    for leased in (
        *stream.decode([b"1-0", fields, 2, b"1-1", b"\xff", 2], "me"),
        *in_sets.decode([(b"1", arguments[2], 2, b"me:3")], "me"),
    ):
        assert leased.message.properties == MESSAGE.properties
        assert (leased.message.exchange, leased.message.body) == ("e", b"\xff")
        assert (leased.deliveries, leased.expires) == (2, 1234)


def test_a_foreign_entry_is_delivered_as_json_of_its_fields() -> None:
    [leased] = layout().decode([b"1-0", [b"user", b"7", b"name", b"\xff"], 0], "me")
    assert json.loads(leased.message.body) == {"user": "7", "name": "\\xff"}
    assert leased.message.properties.content_type == "application/json"
    assert leased.message.routing_key == "q"


def test_an_invalid_expiry_time_is_ignored() -> None:
    [leased] = layout().decode([b"1-0", [b"body", b"x", b"expires", b"soon"], 0], "me")
    assert (leased.message.body, leased.expires) == (b"x", None)
