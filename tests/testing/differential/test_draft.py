"""A program in the making: what there is in it, and what is done next."""

from __future__ import annotations

import pytest

from minibroker.testing.differential.generate import (
    PAUSE,
    REPLY_TO,
    TOPOLOGY,
    TRAFFIC,
    ProgramBuilder,
    QueueMaker,
)
from minibroker.testing.differential.values import Chooser

MANY = 300


@pytest.fixture
def builder() -> ProgramBuilder:
    return ProgramBuilder(Chooser(1), "classic")


def test_what_is_done_is_kept_in_order(builder: ProgramBuilder) -> None:
    builder.add("tx.select", {}, (0, 2))
    builder.add("basic.publish", {"exchange": ""}, (1, 1), body="m", times=2)
    builder.add("tx.commit", {})
    assert [str(each) for each in builder.operations[:2]] == [
        "0.2 tx.select()",
        "1.1 basic.publish(exchange='', body='m', times=2)",
    ]
    assert builder.operations[2].connection in {0, 1, 2}


def test_what_lives_briefly_is_waited_for() -> None:
    builder = ProgramBuilder(Chooser(1), "brief")
    builder.add("tx.select", {}, (0, 2))
    selected, pause = builder.operations
    assert (selected.more, pause.method, pause.times) == (True, "pause", PAUSE)


def test_names_are_mostly_of_what_there_is(builder: ProgramBuilder) -> None:
    assert "amq.direct" in {builder.exchange() for _ in range(MANY)}
    assert "~q1" in {builder.queue() for _ in range(MANY)}
    builder.add("queue.declare", {"queue": "~q7"})
    builder.add("exchange.declare", {"exchange": "~x7"})
    queues = [builder.queue() for _ in range(MANY)]
    exchanges = [builder.exchange() for _ in range(MANY)]
    assert queues.count("~q7") > 0.8 * MANY
    assert exchanges.count("~x7") > 0.8 * MANY
    assert {"~missing", "<queue-1>"} <= set(queues)
    assert {"~missing", "amq.topic"} <= set(exchanges)


def test_a_topic_exchange_has_patterns(builder: ProgramBuilder) -> None:
    assert "a.#" in {builder.key("amq.topic") for _ in range(MANY)}
    assert "a.#" not in {builder.key("amq.direct") for _ in range(MANY)}


def test_what_has_something_to_settle_is_busy(builder: ProgramBuilder) -> None:
    builder.receiving = [(2, 9)]
    assert [builder.busy_channel() for _ in range(MANY)].count((2, 9)) > 0.9 * MANY


# -- queues and exchanges


@pytest.mark.parametrize("flavour", ["classic", "quorum", "brief"])
def test_a_queue_is_mostly_declared_with_its_own_settings(flavour: str) -> None:
    maker = QueueMaker(Chooser(1), flavour)
    made = [maker.declare() for _ in range(1000)]
    usual = max(map(repr, made), key=[repr(each) for each in made].count)
    assert [repr(each) for each in made].count(usual) > 1000 / 8
    assert {"~q1", "~q2", ""} <= {each["queue"] for each in made}
    assert any(each.get("passive") for each in made)


def test_flavours_differ_in_what_the_queues_are() -> None:
    def arguments(flavour: str) -> str:
        return repr([QueueMaker(Chooser(n), flavour).declare() for n in range(1000)])

    assert "x-delivery-limit" in arguments("quorum")
    assert "'x-message-ttl': 1," in arguments("brief")
    assert "'x-message-ttl': 1," not in arguments("classic")


def test_a_server_named_queue_is_exclusive_for_nobody_could_delete_it() -> None:
    maker = QueueMaker(Chooser(1), "classic")
    made = [each for each in (maker.declare() for _ in range(1000)) if each["queue"] == ""]
    assert made
    assert all(each["exclusive"] and not each.get("nowait") for each in made)


def test_everything_is_done_to_queues_and_exchanges(builder: ProgramBuilder) -> None:
    builder._unbind()
    assert builder.operations == [], "there is nothing to take back"
    for _ in range(MANY):
        for operation in TOPOLOGY:
            operation(builder)
    assert {each.method for each in builder.operations} == {
        "exchange.bind", "exchange.declare", "exchange.delete", "exchange.unbind", "queue.bind",
        "queue.declare", "queue.delete", "queue.purge", "queue.unbind",
    }  # fmt: skip


def test_no_binding_outlives_the_queues_and_exchanges_of_a_program(builder: ProgramBuilder) -> None:
    for _ in range(MANY):
        builder._exchange_bind()
    for each in builder.operations:
        assert not each.arguments["destination"].startswith("amq.")


def test_a_headers_exchange_is_bound_with_arguments(builder: ProgramBuilder) -> None:
    builder.types = {"~x1": "headers"}
    builder.add("exchange.declare", {"exchange": "~x1"})
    for _ in range(MANY):
        builder._queue_bind()
    bound = [each.arguments for each in builder.operations[1:]]
    assert all("arguments" in each for each in bound if each["exchange"] == "~x1")
    assert not all("arguments" in each for each in bound)


def test_an_unbind_is_mostly_of_what_was_bound(builder: ProgramBuilder) -> None:
    builder.add("queue.bind", {"queue": "~q1", "exchange": "amq.topic", "nowait": True})
    for _ in range(MANY):
        builder._unbind()
    unbound = [each.arguments for each in builder.operations[1:]]
    assert unbound.count({"queue": "~q1", "exchange": "amq.topic"}) > 0.7 * MANY


# -- messages and channels


def test_everything_is_done_with_messages(builder: ProgramBuilder) -> None:
    builder._cancel()
    assert builder.operations == [], "there is nobody to cancel"
    for _ in range(MANY):
        for operation in TRAFFIC:
            operation(builder)
    done = {each.method for each in builder.operations}
    assert {"basic.cancel", "basic.recover-async", "connection.drop", "tx.rollback"} <= done
    assert any(each.raw for each in builder.operations)


def test_a_question_is_answered(builder: ProgramBuilder) -> None:
    builder._reply_to()
    consumed, asked, got, answered, *_ = builder.operations
    assert consumed.arguments["queue"] == REPLY_TO
    assert asked.properties["reply_to"] == REPLY_TO
    assert got.arguments["queue"] == asked.arguments["routing_key"]
    assert answered.arguments["routing_key"] == "<reply-1>"


def test_transactions_end_mostly_where_they_began(builder: ProgramBuilder) -> None:
    for _ in range(MANY):
        builder._transact()
    without = len(builder.operations)
    assert 0 < without < 0.2 * MANY
    builder.add("tx.select", {}, (2, 5))
    builder._transact()
    assert (builder.operations[-1].connection, builder.operations[-1].channel) == (2, 5)


def test_consumer_tags_are_hardly_ever_used_twice(builder: ProgramBuilder) -> None:
    for _ in range(MANY):
        builder._consume()
    tags = [tag for _, _, tag in builder.tags]
    assert 0.9 * len(tags) < len(set(tags)) < len(tags)
