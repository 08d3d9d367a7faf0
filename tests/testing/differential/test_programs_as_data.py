"""Programs as data: JSON, text, and symbols for the names of a run."""

from __future__ import annotations

import json

import pytest

from minibroker.testing.differential.program import Operation, Program, Symbols

QUORUM = {"queue": "~q", "arguments": {"x-queue-type": "quorum"}}
PROGRAM = Program(
    [
        Operation(0, 1, "queue.declare", QUORUM),
        Operation(1, 2, "exchange.declare", {"exchange": "~x"}),
        Operation(0, 1, "exchange.declare", {"exchange": "amq.topic", "passive": True}),
        Operation(0, 1, "basic.publish", {"routing_key": "~q"}, {"priority": 1}, "m", 3, more=True),
    ],
    seed=7,
)


def test_program_round_trips_through_json() -> None:
    shown = json.loads(json.dumps(PROGRAM.to_json()))
    assert Program.from_json(shown) == PROGRAM
    assert shown["operations"][1] == {
        "on": [1, 2],
        "do": "exchange.declare",
        "arguments": {"exchange": "~x"},
    }


@pytest.mark.parametrize(
    "shown",
    [
        None,
        {},
        {"operations": [1]},
        {"operations": [{"on": [1], "do": "tx.select"}]},
        {"operations": [{"on": [0, 1]}]},
        {"operations": [{"on": [0, 1], "do": "tx.select", "if": 1}]},
        {"operations": [{"on": [0, 1], "do": "basic.publish", "properties": {"headers": []}}]},
    ],
)
def test_invalid_program_is_rejected(shown: object) -> None:
    with pytest.raises(
        ValueError, match=r"invalid program|invalid operation|unknown fields|unpack"
    ):
        Program.from_json(shown)


def test_program_lists_the_names_it_may_declare() -> None:
    assert PROGRAM.names("queue") == ["~q"]
    assert PROGRAM.names("exchange") == ["~x"]
    assert PROGRAM.uses_quorum()
    without = PROGRAM.without({0, 3})
    assert [each.method for each in without.operations] == ["exchange.declare"] * 2
    assert not without.uses_quorum()


def test_an_operation_reads_as_a_line() -> None:
    assert str(PROGRAM.operations[3]) == (
        "0.1 basic.publish(routing_key='~q', properties={'priority': 1}, body='m', times=3) ..."
    )
    assert str(Operation(0, 0, "connection.close")) == "0.0 connection.close()"


def test_messages_can_be_published_one_by_one() -> None:
    apart = PROGRAM.split_publishes().operations
    assert apart[:3] == PROGRAM.operations[:3]
    assert [(each.body, each.times) for each in apart[3:]] == [("m1", 1), ("m2", 1), ("m3", 1)]
    assert Program(PROGRAM.operations[:3]).split_publishes() == Program(PROGRAM.operations[:3])


# -- Symbols


def test_names_become_symbols_at_any_depth() -> None:
    names = Symbols("p1-", "me", "/v")
    text = "NOT_FOUND - no queue 'p1-q' in vhost '/v', access refused for user 'me'"
    assert names.symbolic([{"a": text, "n": 1}, ("me", None)]) == [
        {
            "a": "NOT_FOUND - no queue '~q' in vhost '<vhost>', access refused for user '<user>'",
            "n": 1,
        },
        ["<user>", None],
    ]


def test_server_generated_names_are_numbered() -> None:
    names = Symbols("p1-")
    shown = names.symbolic(["amq.gen-Xy_1", "amq.gen-2", "amq.ctag-z", "amq.gen-Xy_1"])
    assert shown == ["<queue-1>", "<queue-2>", "<tag-1>", "<queue-1>"]
    assert names.symbolic("no queue 'amq.rabbitmq.reply-to.g2d/=+x.' here") == (
        "no queue '<reply-1>' here"
    )
    assert names.symbolic("amq.rabbitmq.reply-to") == "amq.rabbitmq.reply-to"


def test_symbols_become_names_again() -> None:
    names = Symbols("p1-", "me")
    names.symbolic("amq.gen-Xy_1")
    assert names.actual({"queue": "<queue-1>", "to": ["~q", "<user>", "<tag-1>", 5]}) == {
        "queue": "amq.gen-Xy_1",
        "to": ["p1-q", "me", "<tag-1>", 5],
    }
