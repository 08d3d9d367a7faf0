"""The test kit and the dead letters that a quorum queue holds."""

import pytest

from minibroker.testing import TestBroker
from minibroker.wire.properties import Properties

from ..model.dead_letters.test_at_least_once import held, source, target
from ..model.helpers import drained, publish


@pytest.fixture
def kit():
    """Yield a broker whose queue `q` holds the message `m` for the full queue `target`."""
    with TestBroker() as broker:
        channel = broker.connect().channel()
        target(channel, queue_type="quorum")
        source(channel)
        publish(channel, 1, "target")
        channel.publish("", "q", b"m", Properties(message_id="m"))
        yield broker


def test_the_journey_shows_the_wait_and_continues_in_the_target(kit):
    assert "held as a dead letter by queue 'q': a target queue is full" in str(kit.journey("m"))
    assert "holds dead letters" in str(kit.explain("", "q"))
    drained(kit.connect().channel(), "target")
    assert "fetched from queue 'target'" in str(kit.journey("m"))
    kit.assert_dead_lettered("q", reason="expired", to="target")


def test_lint_reports_a_held_letter_only_if_it_has_no_route(kit):
    assert "holds 1 dead letter" not in str(kit.lint())
    kit.connect().channel().delete_queue("target")
    assert "holds 1 dead letter" in str(kit.lint())


def test_held_letters_survive_a_kill_and_a_fork(kit):
    kit.kill()
    kit.restart()
    with kit.fork() as forked:
        for broker in (kit, forked):
            assert drained(broker.connect().channel(), "target") == [b"0", b"m"]


def test_emptying_does_not_refill_the_target(kit):
    kit.empty()
    channel = kit.connect().channel()
    assert held(channel) == drained(channel, "target") == []
