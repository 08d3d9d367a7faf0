"""The CLI and the dead letters that a quorum queue holds."""

from ...model.dead_letters.test_at_least_once import source, target
from ...model.helpers import drained, publish


def test_held_dead_letters_are_counted_shown_and_moved(cli, broker):
    channel = broker.connect().channel()
    source(channel)
    target(channel)
    channel.declare_queue("other")
    publish(channel, 4)
    [found] = cli.json("queues", "q")
    assert (found["messages"], found["messages_ready"], found["messages_dlx"]) == (3, 0, 3)
    assert "held dead letters" in cli("queues")[0].lower()
    assert [each["state"] for each in cli.json("peek", "q")["messages"]] == ["held"] * 3
    cli("move", "target", "other")
    cli("move", "q", "other")
    assert drained(channel, "other") == [b"0", b"2", b"3"]
    assert drained(channel, "target") == [b"1"]
