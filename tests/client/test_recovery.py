"""The rules of recovery, step by step; with real connections they are in `resilience`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueBind, QueueDeclare, QueueDeclareOk
from minibroker_client.exceptions import ConnectionLost, NotFound
from minibroker_client.resilience.recovery import restore, run
from minibroker_client.resilience.topology import Topology


def test_without_channels_or_declarations_there_is_nothing_to_do() -> None:
    run(restore(Topology(), None, []))


def test_an_error_that_the_steps_do_not_expect_ends_it() -> None:
    topology = Topology()
    topology.note(QueueDeclare("q"), QueueDeclareOk("q"))

    def lost(_: object) -> None:
        raise ConnectionLost("again")

    raw = SimpleNamespace(call=lost, close=lambda: None)
    with pytest.raises(ConnectionLost):
        run(restore(topology, SimpleNamespace(channel=lambda _: raw), []))


def test_a_binding_that_is_refused_does_not_keep_the_next_from_coming() -> None:
    topology = Topology()
    topology.note(QueueBind("q", "gone"))
    topology.note(QueueBind("q", "there"))
    bound: list[str] = []
    opened: list[int] = []

    def call(method: QueueBind) -> None:
        if method.exchange == "gone":
            raise NotFound("no exchange")
        bound.append(method.exchange)

    def channel(_: object) -> Any:
        opened.append(1)
        return SimpleNamespace(call=call, close=lambda: None)

    run(restore(topology, SimpleNamespace(channel=channel), []))
    assert bound == ["there"]
    assert len(opened) == 2
