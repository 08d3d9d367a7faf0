"""Values that programs are made of."""

from __future__ import annotations

from minibroker.testing.differential.values import BAD_ARGUMENTS, KEYS, Chooser
from minibroker.wire.amqp import encode_properties, encode_table
from minibroker.wire.as_json import Json, properties_from_json, table_from_json

MANY = 400


def sent(table: Json) -> None:
    encode_table(table_from_json(table))


def test_every_value_can_be_sent() -> None:
    random = Chooser(1)
    for _ in range(MANY):
        sent({"a": random.any_value()})
        sent(random.headers())
        sent(random.bind_arguments())
        encode_properties(properties_from_json(random.properties(KEYS)))
    for name, values in BAD_ARGUMENTS.items():
        for value in values:
            sent({name: value})


def test_what_is_rare_comes_too() -> None:
    random = Chooser(1)
    made = [random.properties(KEYS) for _ in range(10 * MANY)]
    assert {name for each in made for name in each} == {
        "app_id", "content_encoding", "content_type", "correlation_id", "delivery_mode",
        "expiration", "headers", "message_id", "priority", "reply_to", "timestamp", "type",
        "user_id",
    }  # fmt: skip
    found = {name for each in made for name in each.get("headers", {})}
    assert {"CC", "BCC", "x-death", "h1"} <= found


def test_choices_follow_their_weights() -> None:
    random = Chooser(1)
    assert not random.chance(0)
    assert random.chance(100)
    assert random.flags(passive=100, durable=0) == {"passive": True}
    assert random.weighted({"never": 0, "always": 1}) == "always"
