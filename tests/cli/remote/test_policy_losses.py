"""The commands that change a policy report the messages that it drops."""

import pytest


@pytest.mark.integration
def test_declaring_or_deleting_a_policy_reports_the_dropped_messages(cli, broker):
    channel = broker.connect().channel()
    channel.declare_queue("q")
    for _ in range(10):
        channel.publish("", "q", b"")
    cli("declare", "policy", "high", "q", "--set", "max-length=8", "--priority", "1")
    assert cli.errors == "warning: queue 'q' drops 2 of its 10 messages immediately\n"
    cli("declare", "policy", "low", "q", "--set", "max-length=1")
    assert not cli.errors
    cli("delete", "policy", "high")
    assert cli.errors == "warning: queue 'q' drops 7 of its 8 messages immediately\n"
