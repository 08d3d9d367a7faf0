"""Connecting through a driver, and the capabilities that the transport reports."""

from __future__ import annotations

import socket
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker_client import exceptions
from minibroker_client.backends.core.shared import import_optional
from minibroker_client.remote import DriverError, Features, RemoteTransport
from minibroker_client.transport import get_transport
from minibroker_client.transport.base import Address

from .fake import FEATURES, FakeBackend, FakeDriver

if TYPE_CHECKING:
    from minibroker_client.remote import Driver


def test_a_missing_package_gives_installation_advice() -> None:
    with pytest.raises(ImportError) as caught:
        import_optional("minibroker_not_there.errors", "sqs")
    assert str(caught.value) == (
        'this URL requires the package minibroker_not_there: pip install "boto3>=1.41"'
    )


def test_an_installed_package_is_imported() -> None:
    assert import_optional("json.decoder", "extra").JSONDecodeError is not None


def test_an_unreachable_backend_is_a_connection_error() -> None:
    def make(address: Address) -> Driver:
        raise DriverError(f"nobody listens at {address.hostname}")

    with pytest.raises(exceptions.ConnectionForced, match="nobody listens at there"):
        RemoteTransport(make, FEATURES).connect(Address("fake", "there"))


@pytest.mark.parametrize("method", ["version", "load"])
def test_losing_the_backend_while_loading_the_topology_raises_and_closes(
    method: str,
) -> None:
    driver = FakeDriver(FakeBackend())
    driver.failing_methods.add(method)
    with pytest.raises(exceptions.ConnectionForced, match=f"{method} failed"):
        RemoteTransport(lambda _: driver, FEATURES).connect(Address("fake"))
    assert driver.calls[-1] == ("close",)


def test_an_invalid_option_raises_value_error() -> None:
    def make(_: Address) -> Driver:
        raise ValueError("lease must be 1 to 43200 seconds")

    with pytest.raises(ValueError, match="lease must be 1 to"):
        RemoteTransport(make, FEATURES).connect(Address("fake"))


@pytest.mark.parametrize("scheme", ["redis", "mongodb", "nats"])
@pytest.mark.parametrize("seconds", [0, -1, float("inf")])
def test_an_invalid_lease_is_rejected_before_connecting(scheme: str, seconds: float) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = Address(scheme, *unused.getsockname(), options={"lease": seconds})
        with pytest.raises(
            ValueError, match=f"lease must be a finite time above 0 s, not {seconds:g}"
        ):
            get_transport(scheme).connect(replace(address, connect_timeout=0.1))


def test_an_unreadable_topology_closes_the_driver() -> None:
    driver = FakeDriver(FakeBackend(topology_entries={'["x","of a later version"]': ""}))
    with pytest.raises(ValueError, match="is not a topology key that this version supports"):
        RemoteTransport(lambda _: driver, FEATURES).connect(Address("fake"))
    assert driver.calls[-1] == ("close",)


def test_a_new_connection_loads_existing_declarations() -> None:
    backend = FakeBackend(
        topology_entries={'["q","q"]': '{"durable": true}', '["e","e"]': '{"type": "topic"}'}
    )
    link = RemoteTransport(lambda _: FakeDriver(backend), FEATURES).connect(Address("fake"))
    assert link.backend.vhost.queues["q"].declaration.durable
    assert link.backend.vhost.exchanges["e"].type == "topic"
    link.close()


def test_the_capabilities_follow_the_features() -> None:
    poor = Features(delivery_count=False, fenced=False)
    capabilities = RemoteTransport(FakeDriver, poor).capabilities  # type: ignore[arg-type]  # never called
    assert capabilities.priority  # emulated with one queue per level
    assert not capabilities.delivery_count
    assert not capabilities.fenced_ack
    assert not capabilities.wake_up
    rich = replace(poor, priority=True, delivery_count=True, fenced=True, wake_up=True)
    capabilities = RemoteTransport(FakeDriver, rich).capabilities  # type: ignore[arg-type]  # never called
    assert capabilities.priority
    assert capabilities.delivery_count
    assert capabilities.fenced_ack
    assert capabilities.wake_up
    assert capabilities.lease
    assert not capabilities.transactions


def test_exclusive_queues_of_two_connections_have_two_owners() -> None:
    backend = FakeBackend()
    fake = RemoteTransport(lambda _: FakeDriver(backend), FEATURES)
    one, other = fake.connect(Address("fake")), fake.connect(Address("fake"))
    assert one.backend.lifetime.registration.id != other.backend.lifetime.registration.id
    one.close()
    other.close()
