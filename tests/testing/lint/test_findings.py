"""Running the lint rules: silencing and formatting of findings."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from minibroker.model.channel import Channel
from minibroker.testing import TestBroker
from minibroker.testing.formatting import pluralize
from minibroker.testing.lint import RULES, Finding, describe, lint
from minibroker.testing.lint.rules import Usage

from ..vhosts import new_vhost

Found = Callable[..., list[str]]


def unread(channel: Channel) -> None:
    for name in ("jobs", "mails"):
        channel.declare_queue(name)
        channel.publish("", name, b"")


@pytest.mark.parametrize(
    ("ignore", "left"),
    [
        ([], ["jobs", "mails"]),
        (["unread-queue"], []),
        (["unread-queue:jobs"], ["mails"]),
        (["unread-queue:*s"], []),
        (["unread-queue:Jobs"], ["jobs", "mails"]),
        (["leaked-connection", "unread-queue:m*"], ["jobs"]),
    ],
)
def test_a_rule_is_silenced_by_its_code_for_all_or_for_some_names(
    broker: TestBroker, channel: Channel, ignore: list[str], left: list[str]
) -> None:
    unread(channel)
    findings = lint(broker.vhosts["/"], broker.recorder, ignore)
    assert [each.subject for each in findings if each.code == "unread-queue"] == left


@pytest.mark.parametrize("where", ["ignore", "also"])
def test_unknown_rule_error_lists_the_valid_rules(broker: TestBroker, where: str) -> None:
    with pytest.raises(ValueError, match="unknown lint rule 'unread'; valid rules: unread-queue, "):
        lint(broker.vhosts["/"], broker.recorder, **{where: ["unread"]})


@pytest.mark.parametrize("where", ["ignore", "also"])
def test_single_string_instead_of_a_list_is_rejected(broker: TestBroker, where: str) -> None:
    with pytest.raises(TypeError, match=rf"{where} must be a list, .*{where}=\['unread-queue'\]"):
        broker.lint(**{where: "unread-queue"})


def test_optional_rule_runs_only_when_enabled(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"")
    arguments = (broker.vhosts["/"], broker.recorder, ["unread-queue", "leaked-connection"])
    assert lint(*arguments) == []
    (finding,) = lint(*arguments, ["transient-in-durable"])
    assert finding.code == "transient-in-durable"


def test_lint_has_no_side_effects(broker: TestBroker, channel: Channel, found: Found) -> None:
    unread(channel)
    changes = broker.recorder.changes
    assert found() == found()
    assert broker.recorder.changes == changes


def test_correct_usage_has_no_findings(broker: TestBroker, found: Found) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_exchange("x", "topic")
        channel.declare_queue("q")
        channel.bind_queue("q", "x", "a.*")
        channel.publish("x", "a.b", b"")
        got = channel.get("q")
        assert got is not None
        channel.ack(got.entry.tag)
    assert found() == []


def test_findings_are_numbered_with_instructions_for_silencing() -> None:
    findings = [
        Finding("unread-queue", "jobs", "queue 'jobs' has 1 message"),
        Finding("unread-queue", "mails", "queue 'mails' has 2 messages"),
        Finding("leaked-queue", "tmp", "queue 'tmp' stays"),
    ]
    assert describe(findings).splitlines() == [
        "1. unread-queue: queue 'jobs' has 1 message",
        "2. unread-queue: queue 'mails' has 2 messages",
        "3. leaked-queue: queue 'tmp' stays",
        (
            "to ignore these findings: "
            '@pytest.mark.broker_lint(ignore=["unread-queue", "leaked-queue"])'
        ),
        'or for a single name: ignore=["unread-queue:jobs"]',
        "or for all tests: set minibroker_lint_ignore in the pytest configuration",
    ]
    assert describe([]) == ""


def test_every_rule_has_a_description() -> None:
    assert all(
        code == rule.code and rule.description and rule.remedy for code, rule in RULES.items()
    )


# -- Rules inspect only their own virtual host


def test_rules_see_only_their_own_virtual_host(broker: TestBroker) -> None:
    for scope in (broker, new_vhost(broker, "other")):
        channel = scope.connect().channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"")
        got = channel.get("q")
        assert got is not None
        channel.reject(got.entry.tag, requeue=False)
    usage = Usage(broker.vhosts["other"], broker.recorder)
    assert [each.vhost for each in usage.publications] == ["other"]
    assert [each.vhost for each in usage.deaths] == ["other"]
    assert usage.recorder.count(usage.publications[0].message, "rejected") == 1
    assert usage.was_read(broker.vhosts["other"].queues["q"])


def test_counts_are_pluralized() -> None:
    assert pluralize(1, "message") == "1 message"
    assert pluralize([], "delivery", "deliveries") == "0 deliveries"
    assert str(Finding("a", "b", "c")) == "a: c"
