"""The same STOMP conversations with MiniBroker and RabbitMQ. See conversation.py for the format."""

import pytest

from .conversation import LINE, Player, read_conversations, steps_for
from .differences import DIFFERENCES

CONVERSATIONS = read_conversations()


@pytest.mark.parametrize("name", CONVERSATIONS)
def test_server_replies_as_expected(target, name):
    with Player(target.stomp, target.amqp, target.vhost) as player:
        player.play(steps_for(target.kind, CONVERSATIONS[name]))


def test_generated_name_that_starts_with_a_placeholder_is_restored():
    player = Player(0, 0, "v0")
    names = f"amq.gen-2{'a' * 21} amq.gen-1{'b' * 21}"
    assert player._expand(player._normalize(names, "a"), "a") == names


def test_every_difference_has_a_reason_and_an_example():
    marks = {LINE.fullmatch(line)[2] for lines in CONVERSATIONS.values() for line in lines}
    assert marks - {None} == set(DIFFERENCES)
