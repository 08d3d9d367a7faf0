"""Lint rules for declarations with surprising effects."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PreconditionFailed
from minibroker.wire.properties import Properties

from ...support.counting import calls

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.testing import TestBroker
    from minibroker.wire.fields import Table
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    Found = Callable[..., list[str]]


def test_priority_queue_with_drop_head_is_reported(
    broker: TestBroker, channel: Channel, found: Found
) -> None:
    channel.declare_queue("q", arguments={"x-max-priority": 9, "x-max-length": 1})
    assert found("priority-with-max-length") == [
        "priority-with-max-length: queue 'q' has x-max-priority 9 and max-length 1: when it "
        "is full, drop-head drops the highest-priority message first; set x-overflow to "
        "reject-publish to reject new messages instead"
    ]
    channel.publish("", "q", b"low", Properties(priority=1))
    channel.publish("", "q", b"high", Properties(priority=9))
    assert [each.raw for each in broker.messages("q")] == [b"low"]


@pytest.mark.parametrize(
    "arguments",
    [
        {"x-max-priority": 9},
        {"x-max-length": 1},
        {"x-max-priority": 9, "x-max-length": 1, "x-overflow": "reject-publish"},
    ],
)
def test_priorities_or_a_length_limit_alone_are_not_reported(
    channel: Channel, found: Found, arguments: Table
) -> None:
    channel.declare_queue("q", arguments=arguments)
    assert found("priority-with-max-length") == []


def test_missing_alternate_exchange_is_reported(channel: Channel, found: Found) -> None:
    channel.declare_exchange("x", "fanout", arguments={"alternate-exchange": "lots"})
    channel.declare_exchange("lost", "fanout")
    assert found("alternate-exchange-missing") == [
        "alternate-exchange-missing: exchange 'x' has the alternate exchange 'lots', which does "
        "not exist; did you mean 'lost'?"
    ]
    channel.declare_exchange("lots", "fanout")
    assert found("alternate-exchange-missing") == []


@pytest.mark.parametrize(
    ("kind", "arguments", "plugin"),
    [
        ("x-delayed-message", {"x-delayed-type": "direct"}, "rabbitmq_delayed_message_exchange"),
        ("x-consistent-hash", {}, "rabbitmq_consistent_hash_exchange"),
    ],
)
def test_exchange_type_that_requires_a_plugin_is_reported(
    broker: TestBroker, channel: Channel, kind: str, arguments: Table, plugin: str
) -> None:
    channel.declare_exchange("later", kind, arguments=arguments)
    texts = [str(each) for each in broker.lint() if each.code == "needs-plugin"]
    assert texts == [
        f"needs-plugin: exchange 'later' uses the type {kind}, which requires the RabbitMQ "
        f"plugin {plugin}; if yours has that plugin, add it to minibroker_plugins"
    ]
    with TestBroker(plugins=[plugin]) as other:
        other.connect().channel().declare_exchange("later", kind, arguments=arguments)
        assert "needs-plugin" not in {each.code for each in other.lint()}


def test_suggestion_for_a_shared_missing_name_is_computed_once(broker, channel) -> None:
    for number in range(5):
        channel.declare_exchange(f"x{number}", arguments={"alternate-exchange": "strays"})
    assert calls(broker.lint).count("suggestion") == 1


def test_profile_4_3_names_the_replacement_for_the_delayed_message_plugin() -> None:
    def declare(broker):
        with broker.connect() as connection:
            arguments = {"x-delayed-type": "direct"}
            connection.channel().declare_exchange("later", "x-delayed-message", arguments=arguments)

    with TestBroker(profile="rabbitmq-4.3") as broker:
        declare(broker)
        [finding] = broker.lint()
        assert "archived and does not run on this version: use a queue with" in str(finding)
    with (
        TestBroker(profile="rabbitmq-4.3", strict=True) as broker,
        pytest.raises(PreconditionFailed, match=r"archived .* a dead-letter exchange"),
    ):
        declare(broker)
