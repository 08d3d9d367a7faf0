"""Transports written for the first released interface. The contract suite also runs one."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.exceptions import MessageReturned
from minibroker_client.transport import get_transport, register
from minibroker_client.transport.base import Address, Listener, TransportChannel
from minibroker_client.transport.base import Connection as TransportConnection

from . import released

if TYPE_CHECKING:
    from collections.abc import Sequence


@pytest.fixture(autouse=True)
def scheme() -> None:
    register("released", released.__name__)


def test_the_client_works_with_a_first_release_transport() -> None:
    with Connection("released://mine", transport_options={"confirm_publish": True}) as connection:
        queue = Queue("jobs", max_length=3)(connection)
        queue.declare()
        connection.Producer().publish(b"work", routing_key="jobs")
        message = queue.get()
        assert message is not None
        message.ack()
        assert queue.purge() == 0
        assert queue.delete() == 0


def test_a_first_release_transports_own_methods_are_not_bypassed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    declared: list[str] = []

    def declare_queue(self: released.Channel, name: str = "", **fields: object) -> object:
        declared.append(name)
        return self._raw.declare_queue(name, **fields)

    monkeypatch.setattr(released.Channel, "declare_queue", declare_queue)
    with Connection("released://mine") as connection:
        connection.channel().declare_queue("jobs", durable=True)
    assert declared == ["jobs"]


def test_methods_missing_from_the_first_release_are_emulated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refused: list[int] = []

    class First(released.Channel):
        def __getattr__(self, name: str) -> object:
            if name in {"give_back", "requeue_unseen"}:
                raise AttributeError(name)
            return super().__getattr__(name)

        def cancel(self, tag: str) -> None:
            self._raw.cancel(tag)

        def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
            assert not multiple
            assert requeue
            refused.append(tag)

    monkeypatch.setattr(released, "Channel", First)
    connection = get_transport("released").connect(Address("released", hostname="first"))
    channel = connection.channel(Listener(print, print))
    received: Sequence[object] = channel.cancel("nobody")
    assert tuple(received) == ()
    channel.give_back([1, 2])
    assert refused == [1, 2]
    connection.close()


def only_members_of(interface: type, inner: object, **own: object) -> object:
    """Return an object that forwards an interface's public members, and has no others."""
    names = [name for name in vars(interface) if not name.startswith("_")]
    members = {name: property(lambda _, name=name: getattr(inner, name)) for name in names}
    return type("Theirs", (), members | own)()


@pytest.mark.parametrize("own", [{}, {"__slots__": ()}, {"confirms": True}], ids=str)
def test_a_transport_needs_only_the_released_members(
    monkeypatch: pytest.MonkeyPatch, own: dict[str, object]
) -> None:
    def connection_of(inner: TransportConnection) -> object:
        def channel(_: object, listener: Listener) -> object:
            return only_members_of(TransportChannel, inner.channel(listener), **own)

        return only_members_of(TransportConnection, inner, channel=channel)

    monkeypatch.setattr(released, "Connection", connection_of)
    with Connection("released://mine", transport_options={"confirm_publish": True}) as connection:
        with pytest.raises(MessageReturned):
            connection.Producer().publish(b"", routing_key="nowhere", mandatory=True)
        queue = connection.SimpleQueue("jobs")
        queue.put("work")
        queue.get(timeout=1).ack()
        with pytest.raises(queue.Empty):
            queue.get(timeout=0.001)
        assert (connection.get_heartbeat_interval(), connection.server_properties) == (0, {})
        with pytest.raises(NotImplementedError, match="cannot watch"):
            connection.watch()


def test_the_defaults_do_not_hide_the_members_of_a_wrapped_transport() -> None:
    connection = get_transport("released").connect(Address("released", hostname="wrapped"))
    channel = connection.channel(Listener())
    assert connection.has_local_broker
    assert channel.publish_tracker is channel._raw.publish_tracker
    connection.close()
