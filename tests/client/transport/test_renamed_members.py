"""Renamed channel methods work under both names, for callers and for third-party transports."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from minibroker_client.transport import base, get_transport
from minibroker_client.transport.base import Address, Listener, TransportChannel
from minibroker_client.transport.released import ReleasedMethods, ReleasedTransport
from minibroker_client.transport.renamed import CHANNEL_NAMES, Proxy

PAIRS = pytest.mark.parametrize(("new", "old"), list(CHANNEL_NAMES.items()))


def adapted(channel: object) -> Any:
    """Return a third-party channel as the client receives it."""

    class Transport:
        def connect(self, _: Address) -> Transport:
            return self

        def channel(self, _: Listener) -> object:
            return channel

    return ReleasedTransport(Transport()).connect(Address("theirs")).channel(Listener())


@pytest.mark.parametrize("name", ["requeue_unseen", "give_back"])
def test_a_built_in_channel_requeues_under_either_name(name: str) -> None:
    with Connection("memory://renamed") as connection:
        channel: Any = connection.channel()._usable_transport
        channel.call(QueueDeclare("jobs"))
        channel.publish("", "jobs", b"work", channel.properties({}))
        getattr(channel, name)([channel.get("jobs").delivery.tag])
        assert channel.get("jobs").delivery.message.body == b"work"


@pytest.mark.parametrize("name", ["continue_delivery_tags", "go_on_from"])
def test_a_built_in_channel_continues_tags_under_either_name(name: str) -> None:
    connection = get_transport("memory").connect(Address("memory", hostname="renamed"))
    lost, channel = connection.channel(Listener()), connection.channel(Listener())
    lost.call(QueueDeclare("jobs"))
    lost.publish("", "jobs", b"work", lost.properties({}))
    assert lost.get("jobs") is not None
    getattr(channel, name)(lost)
    assert channel.highest_tag == 1
    connection.close()


@PAIRS
@pytest.mark.parametrize("defines_old", [True, False])
@pytest.mark.parametrize("has_call", [True, False])
@pytest.mark.parametrize("kind", ["plain", "slots", "protocol", "proxy"])
def test_a_third_party_channel_may_define_either_name(
    new: str, old: str, defines_old: bool, has_call: bool, kind: str
) -> None:
    calls: list[object] = []
    members: dict[str, Any] = {old if defines_old else new: lambda _, value: calls.append(value)}
    if has_call:
        members["call"] = pytest.fail
    if kind == "slots":
        members["__slots__"] = ()
    if kind == "proxy":
        inner = type("Inner", (), {new: pytest.fail, old: pytest.fail})()
        theirs = type("Theirs", (Proxy,), members)(inner)
    else:
        theirs = type("Theirs", (TransportChannel,) if kind == "protocol" else (), members)()
    channel = adapted(theirs)
    getattr(channel, new)("new")
    getattr(channel, old)("old")
    assert calls == ["new", "old"]


def test_a_channel_with_call_is_not_wrapped() -> None:
    theirs = type("Theirs", (), {"call": pytest.fail, "give_back": pytest.fail})()
    assert adapted(theirs) is theirs


def test_an_override_of_the_old_name_can_call_super() -> None:
    calls: list[str] = []

    class BuiltIn(ReleasedMethods):
        call = pytest.fail

        def requeue_unseen(self, tags: list[int]) -> None:
            calls.append(f"built-in {tags}")

        requeue_unseen.__module__ = ReleasedMethods.__module__

    class Theirs(BuiltIn):
        def give_back(self, tags: list[int]) -> None:
            calls.append("theirs")
            parent: Any = super()
            parent.give_back(tags)

    adapted(Theirs()).requeue_unseen([1])
    assert calls == ["theirs", "built-in [1]"]


def test_a_channel_that_defines_both_names_is_unchanged() -> None:
    calls: list[list[int]] = []

    class Theirs:
        call = pytest.fail

        def requeue_unseen(self, tags: list[int]) -> None:
            calls.append(tags)

        def give_back(self, tags: list[int]) -> None:
            self.requeue_unseen(tags)

    channel = adapted(Theirs())
    channel.give_back([1])
    channel.requeue_unseen([2])
    assert calls == [[1], [2]]


def test_carried_is_an_alias() -> None:
    assert base.Carried is base.PublishedMessage
