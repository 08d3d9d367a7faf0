"""What a rule looks at: only what happened in its own virtual host."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.testing.lint.findings import Finding
from minibroker.testing.lint.rules import Usage
from minibroker.testing.texts import counted

if TYPE_CHECKING:
    from minibroker.testing import TestBroker


def test_a_rule_sees_what_happened_in_its_virtual_host_alone(broker: TestBroker) -> None:
    for place in (broker, broker.at("other")):
        channel = place.connect().channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"")
        got = channel.get("q")
        assert got is not None
        channel.reject(got.entry.tag, requeue=False)
    usage = Usage(broker.vhosts["other"], broker.recorder)
    assert [each.vhost for each in usage.publications] == ["other"]
    assert [each.vhost for each in usage.deaths] == ["other"]
    assert usage.steps(usage.publications[0], "rejected") == 1
    assert usage.was_read(broker.vhosts["other"].queues["q"])


def test_numbers_come_with_the_right_word() -> None:
    assert counted(1, "message") == "1 message"
    assert counted([], "delivery", "deliveries") == "0 deliveries"
    assert str(Finding("a", "b", "c")) == "a: c"
