"""What a rule looks at: only what happened in its own virtual host."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.testing.lint.finding import Case, Finding, is_passing
from minibroker.testing.texts import counted

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.vhost import VHost
    from minibroker.testing import TestBroker
    from minibroker.wire.fields import Table


def test_a_case_has_what_happened_in_its_virtual_host_alone(broker: TestBroker) -> None:
    for place in (broker, broker.at("other")):
        channel = place.connect().channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"")
        got = channel.get("q")
        assert got is not None
        channel.reject(got.entry.tag, requeue=False)
    case = Case.of(broker.vhosts["other"], broker.recorder)
    assert [each.vhost for each in case.publications] == ["other"]
    assert [each.vhost for each in case.deaths] == ["other"]
    assert case.steps(case.publications[0], "rejected") == 1
    assert case.was_read(broker.vhosts["other"].queues["q"])


def test_a_queue_that_goes_away_by_itself_is_passing(channel: Channel, vhost: VHost) -> None:
    channel.declare_queue("kept")
    channel.declare_queue("auto", auto_delete=True)
    channel.declare_queue("own", exclusive=True)
    assert [name for name, queue in vhost.queues.items() if is_passing(queue)] == ["auto", "own"]


@pytest.mark.parametrize(("arguments", "passing"), [({"x-expires": 5}, True), ({}, False)])
def test_a_queue_that_expires_is_passing(
    channel: Channel, vhost: VHost, arguments: Table, passing: bool
) -> None:
    channel.declare_queue("q", arguments=arguments)
    assert is_passing(vhost.queues["q"]) is passing


def test_numbers_come_with_the_right_word() -> None:
    assert counted(1, "message") == "1 message"
    assert counted([], "delivery", "deliveries") == "0 deliveries"
    assert str(Finding("a", "b", "c")) == "a: c"
