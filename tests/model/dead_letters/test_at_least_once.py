"""At-least-once dead-lettering: the source holds a letter until every target has accepted it."""

from __future__ import annotations

import random

import pytest

from minibroker.model.queues import quorum
from minibroker.wire.properties import Properties

from ...support.invariants import check_invariants
from ..helpers import drained, entries, next_message, publish, ready, rejected, taken

STRATEGY = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}
KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])


def declare(channel, name, **settings):
    arguments = {f"x-{k.replace('_', '-')}": v for k, v in settings.items() if v is not None}
    channel.declare_queue(name, durable=True, arguments=arguments)


def source(channel, name="q", exchange="", key="target", **settings):
    route = {"dead_letter_exchange": exchange, "dead_letter_routing_key": key}
    declare(channel, name, queue_type="quorum", **{"message_ttl": 0} | STRATEGY | route | settings)


def target(channel, name="target", **settings):
    declare(channel, name, **{"max_length": 1, "overflow": "reject-publish"} | settings)


def held(channel, name="q"):
    return [each.entry.message.body for each in channel.vhost.queues[name].held.values()]


@pytest.fixture
def full(channel):
    """Return a channel after message 0 has filled `target`, so that `q` holds 1 and 2."""
    source(channel)
    target(channel)
    publish(channel, 3)
    assert held(channel) == [b"1", b"2"]
    return channel


# -- Full targets


@KINDS
@pytest.mark.semantics("109a")
def test_held_letters_reach_a_consumer_in_order(channel, connection, kind):
    source(channel)
    target(channel, queue_type=kind)
    publish(channel, 5)
    channel.qos(prefetch_count=1)
    channel.consume("target")
    for number in range(5):
        [entry] = entries(connection)
        assert entry.message.body == b"%d" % number
        channel.ack(entry.tag)
    assert not held(channel)


def test_held_letters_are_not_deliverable_and_need_no_timer(full, broker):
    assert full.get("q") is None
    assert broker.timers.next is None
    assert drained(full, "target") == [b"0", b"1", b"2"]


def test_purging_the_target_makes_room(full):
    assert full.purge_queue("target") == 1
    assert held(full) == [b"2"]


def test_expiry_in_the_target_makes_room(channel, clock):
    source(channel)
    target(channel, message_ttl=1000)
    publish(channel, 3)
    clock.advance("1s")
    assert held(channel) == [b"2"]


def test_letters_follow_a_target_that_is_declared_again(full):
    full.delete_queue("target")
    declare(full, "target")
    assert drained(full, "target") == [b"1", b"2"]


def test_small_publishes_do_not_starve_a_large_letter(channel):
    source(channel)
    target(channel, max_length=None, max_length_bytes=5)
    publish(channel, 2, "target")
    channel.publish("", "q", b"large")
    channel.publish("", "target", b"x")
    assert drained(channel, "target") == [b"0", b"1", b"large"]


def test_a_letter_that_can_never_fit_blocks_nothing_and_waits_for_a_new_limit(channel, broker):
    source(channel)
    target(channel, max_length=None)
    broker.set_policy("limit", "target", {"max-length-bytes": 2})
    channel.publish("", "q", b"large")
    publish(channel, 1)
    broker.set_policy("limit", "target", {"max-length-bytes": 9})
    assert drained(channel, "target") == [b"0", b"large"]


def test_a_full_target_neither_delays_nor_duplicates_for_other_targets(channel, dead):
    source(channel, exchange=dead)
    target(channel)
    channel.bind_queue("target", dead)
    publish(channel, 3)
    assert ready(channel, "dead") == 3
    assert next_message(channel, "target").body == b"0"
    channel.unbind_queue("target", dead)
    assert not held(channel)
    assert drained(channel, "dead") == [b"0", b"1", b"2"]


def test_a_full_queue_can_dead_letter_to_itself(channel):
    source(channel, key="q", message_ttl=None, max_length=1)
    publish(channel, 1)
    tag = channel.get("q").entry.tag
    channel.publish("", "q", b"next")
    channel.reject(tag, requeue=False)
    assert drained(channel) == [b"next", b"0"]


# -- Missing routes


@pytest.mark.semantics("109a")
def test_letters_wait_for_their_exchange_and_its_bindings(channel, caplog):
    source(channel, exchange="late")
    publish(channel, 2)
    channel.declare_exchange("late", "fanout", arguments={"alternate-exchange": "other"})
    channel.declare_exchange("other", "fanout")
    declare(channel, "target")
    channel.bind_queue("target", "other")
    assert drained(channel, "target") == [b"0", b"1"]
    [warning] = caplog.messages
    assert "exchange 'late' does not exist" in warning


def test_a_cycle_is_held(channel):
    source(channel, key="q")
    publish(channel, 1)
    assert held(channel) == [b"0"]


def test_new_letters_do_not_overtake_a_backlog_that_is_forwarded_in_batches(channel, clock):
    source(channel)
    publish(channel, 3)
    channel.vhost.work_batch_size = 1
    declare(channel, "target")
    channel.publish("", "q", b"new")
    assert ready(channel, "target") == 1
    clock.advance(0)
    assert drained(channel, "target") == [b"0", b"1", b"2", b"new"]


# -- The source


@pytest.mark.parametrize("limit", ["max_length", "max_length_bytes"])
@pytest.mark.semantics("109a")
def test_held_letters_count_toward_the_limits_of_their_source(channel, limit):
    source(channel, **{limit: 2})
    publish(channel, 3)
    assert held(channel) == [b"0", b"1"]


@pytest.mark.parametrize("operation", ["purge_queue", "delete_queue"])
def test_purge_and_delete_remove_held_letters(full, operation):
    getattr(full, operation)("q")
    assert drained(full, "target") == [b"0"]


def test_held_letters_count_toward_the_memory_limit(make_broker):
    channel = make_broker(memory_limit=100_000).connect().channel()
    source(channel)
    channel.publish("", "q", bytes(60_000))
    channel.publish("", "q", bytes(60_000))
    assert channel.vhost.flow_control.blocked_reason
    channel.purge_queue("q")
    assert not channel.vhost.flow_control.blocked_reason


@pytest.mark.parametrize(("overflow", "bodies"), [("reject-publish", [b"0"]), ("drop-head", [])])
def test_held_letters_follow_the_policy(channel, broker, dead, caplog, overflow, bodies):
    declare(channel, "q", queue_type="quorum", message_ttl=0)
    broker.set_policy("p", "q", STRATEGY | {"dead-letter-exchange": "missing"})
    publish(channel, 1)
    broker.set_policy("p", "q", STRATEGY | {"dead-letter-exchange": dead, "overflow": overflow})
    assert not held(channel)
    assert drained(channel, "dead") == bodies
    assert ("drops its held dead letters (1)" in caplog.text) == (not bodies)


def test_the_strategy_requires_reject_publish(channel, caplog):
    source(channel, overflow=None)
    publish(channel, 1)
    assert not held(channel)
    assert "dead-letters at most once" in caplog.text


def test_a_stored_backlog_expires_only_as_fast_as_its_target_accepts_it(world, clock, monkeypatch):
    monkeypatch.setattr(quorum, "HELD_LIMIT", 2)
    world.broker.vhosts["/"].work_batch_size = 1
    channel = world.channel()
    source(channel)
    publish(channel, 5)
    clock.advance("30d")
    assert len(held(channel)) == 2
    target(channel)
    clock.advance(0)
    assert held(channel) == [b"1", b"2"]
    assert channel.get("q") is None
    channel.vhost.work_batch_size = 100
    assert drained(channel, "target") == [b"0", b"1", b"2", b"3", b"4"]


# -- Restarts


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.semantics("109a")
def test_held_letters_survive_a_restart_with_their_order_and_reasons(world, restart, compacts):
    channel = world.channel()
    source(channel, message_ttl=None, delivery_limit=0)
    publish(channel, 2)
    first = channel.get("q").entry.tag
    rejected(channel)
    channel.reject(first, requeue=True)
    channel.publish("", "q", b"2", Properties(expiration="0"))
    if compacts:
        world.checkpoint()
        world.compact()
    restart()
    channel = world.channel()
    assert ready(channel) == 0
    target(channel)
    found = [(each.body, each.headers["x-first-death-reason"]) for each in taken(channel, "target")]
    assert found == [(b"1", "rejected"), (b"0", "delivery_limit"), (b"2", "expired")]
    restart()
    assert not held(world.channel())
    assert world.count("target") == 0


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(3))
def test_a_chain_of_limited_queues_delivers_every_letter_once_and_in_order(world, clock, seed):
    choose, channel = random.Random(seed), world.channel()
    source(channel, key="middle", message_ttl=5)
    source(channel, "middle", message_ttl=3 * (seed % 2), max_length=2)
    target(channel, queue_type="quorum")
    sent, received = [], []
    for step in range(200):
        action = choose.random()
        if action < 0.4:
            sent.append(b"%d" % step)
            channel.publish("", "q", sent[-1])
        elif action < 0.7:
            clock.advance("3ms")
        elif action < 0.75:
            world.checkpoint()
            world.compact()
        elif action < 0.8:
            world.broker.sync()
            world.crash()
            channel = world.channel()
        elif ready(channel, "target"):
            received.append(next_message(channel, "target").body)
        check_invariants(channel.vhost)
    for _ in sent:
        clock.advance("1s")
        received += drained(channel, "target")
    assert received == sent
