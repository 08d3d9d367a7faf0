"""Exchanges that pick one destination: x-local-random and x-modulus-hash."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PreconditionFailed
from minibroker.model.profile import PROFILES

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker.model.channel import Channel


@pytest.fixture
def channel(make_broker: Callable[..., Broker]) -> Channel:
    channel = make_broker(profile="rabbitmq-4.3").connect().channel()
    channel.declare_exchange("random", "x-local-random", durable=True)
    channel.declare_exchange("modulus", "x-modulus-hash", durable=True)
    for queue in ("a", "b", "c"):
        channel.declare_queue(queue, durable=True)
    return channel


def counts(channel: Channel) -> list[int]:
    return [channel.declare_queue(each, passive=True).message_count for each in ("a", "b", "c")]


@pytest.mark.semantics(42)
def test_each_profile_supports_its_own_exchange_types(make_broker: Callable[..., Broker]) -> None:
    known: dict[str, list[str]] = {"x-local-random": [], "x-modulus-hash": []}
    for profile in PROFILES:
        for kind, profiles in known.items():
            channel = make_broker(profile=profile).connect().channel()
            try:
                channel.declare_exchange("x", kind)
            except Exception as error:  # noqa: BLE001 -- depends on the profile
                assert str(error) == f"unknown exchange type '{kind}'"
                assert error.__notes__ == ["the profile rabbitmq-4.3 accepts it"]
            else:
                profiles.append(profile)
    assert known == {
        "x-local-random": ["rabbitmq-4.2", "rabbitmq-4.3"],
        "x-modulus-hash": ["rabbitmq-4.3"],
    }


@pytest.mark.semantics(146)
def test_a_local_random_exchange_gives_each_message_to_one_queue_in_turn(channel: Channel) -> None:
    channel.publish("random", "", b"nobody is there")
    for queue in ("a", "b", "c"):
        channel.bind_queue(queue, "random", "")
    for number in range(6):
        channel.publish("random", f"k{number}", b"m")
    assert counts(channel) == [2, 2, 2]


@pytest.mark.parametrize(
    ("queue", "key", "text"),
    [
        ("a", "k", "Non empty binding 'k' key not permitted"),
        ("q", "", "Queue type rabbit_quorum_queue not valid for this exchange type"),
    ],
)
@pytest.mark.semantics(146)
def test_a_local_random_exchange_accepts_only_classic_queues_without_a_key(
    channel: Channel, queue: str, key: str, text: str
) -> None:
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    with pytest.raises(PreconditionFailed, match=text):
        channel.bind_queue(queue, "random", key)
    with pytest.raises(PreconditionFailed, match="Destination not found"):
        channel.bind_exchange("modulus", "random", "")


@pytest.mark.semantics(146)
def test_a_modulus_exchange_gives_the_same_key_to_the_same_queue(channel: Channel) -> None:
    for queue in ("a", "b", "c"):
        channel.bind_queue(queue, "modulus", "any")
        channel.bind_queue(queue, "modulus", "other")
    for _ in range(4):
        channel.publish("modulus", "k", b"m")
    assert sorted(counts(channel)) == [0, 0, 4]
    for number in range(60):
        channel.publish("modulus", f"k{number}", b"m")
    assert min(counts(channel)) > 10
