from __future__ import annotations

import socket
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, Queue, exceptions
from minibroker_client.backends.servicebus import links
from minibroker_client.remote.driver import DriverError, Outgoing

from ....support.proxy import Proxy
from ....support.waiting import wait_until
from ..conformance import RECOVER, consume, drain_until, lose
from ..namespaces import url_of
from .conftest import bodies_of, message, put

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.backends.servicebus import ServiceBusDriver

    from .conftest import Sandbox

WAIT = 5.0


def test_messages_that_exceed_one_batch_are_sent_in_several(driver: ServiceBusDriver) -> None:
    bodies = [bytes([number]) * 100_000 for number in range(8)]
    put(driver, *bodies)
    assert bodies_of(driver.lease([("q", 10)], WAIT)) == bodies


def test_only_an_oversized_message_is_rejected(
    driver: ServiceBusDriver,
) -> None:
    going = [Outgoing("q", message(body)) for body in (b"1", b"x" * 300_000, b"2")]
    [refused] = driver.put(going).refused
    assert refused.place == 1
    assert "message-size-exceeded" in refused.reason
    assert bodies_of(driver.lease([("q", 10)], WAIT)) == [b"1", b"2"]


def test_an_idle_link_is_reopened_for_the_next_message(
    driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    put(driver, b"1")
    [first] = driver.lease([("q", 1)], WAIT)
    for link in (driver.namespace.sender("q"), driver.namespace.receiver("q")):
        links._shutdown_socket(link._endpoint)  # as the service does after ten minutes
        link.last_used -= 2 * links.IDLE_TIMEOUT
    put(driver, b"2")
    [second] = driver.lease([("q", 1)], WAIT)
    assert second.message.body == b"2"
    assert driver.renew([first]) == [first]  # its lock has ended with the link
    assert driver.ack([first, second]) == [first]


def test_the_short_timeout_of_a_reconnect_does_not_apply_to_later_links(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = {"prefix": sandbox.prefix, **RECOVER}
    with Connection(url_of(sandbox.server), transport_options=options) as caller:
        consume(caller, Queue("replies", exclusive=True, durable=False))
        lose(caller)
        drain_until(caller, lambda: caller.connected)
        # Closing opens a sender for the topology. To the library, that now takes a second.
        monkeypatch.setattr(
            "azure.servicebus._servicebus_sender.get_link_ready_deadline",
            lambda timeout: time.monotonic() + timeout - 1,
        )
    assert sandbox.driver().topology.load() == {}


def test_a_link_stays_open_between_the_renewals_of_a_long_lock(sandbox: Sandbox) -> None:
    driver = sandbox.driver(create=False)
    put(driver, b"1")
    leases = driver.lease([("q", 1)], WAIT)
    driver.namespace.receiver("q").last_used -= 150
    driver.namespace.receiver("other")  # closes the unused links
    assert (driver.renew(leases), driver.ack(leases)) == ([], [])


@pytest.mark.full
def test_a_link_that_the_service_closed_as_idle_is_reopened(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    driver = dedicated_sandbox(options=["--idle-timeout=0.5"]).driver(create=False)
    put(driver, b"1")
    first = driver.lease([("q", 1)], WAIT)
    wait_until(driver.namespace.receiver("q").is_detached)
    put(driver, b"2")
    assert bodies_of(driver.lease([("q", 1)], WAIT)) == [b"2"]
    assert driver.ack(first) == first


@pytest.mark.parametrize("pause", [2 * links.REQUEST_TIMEOUT, 2 * links.IDLE_TIMEOUT])
def test_the_timeout_of_one_send_does_not_apply_to_the_next(
    driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch, pause: float
) -> None:
    put(driver, b"1")
    monkeypatch.setattr(links, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + pause))
    put(driver, b"2")
    assert driver.size("q") == 2


def test_a_broken_link_is_reopened_by_the_call_after_the_error(
    driver: ServiceBusDriver,
) -> None:
    put(driver, b"1")
    links._shutdown_socket(driver.namespace.sender("q")._endpoint)
    with pytest.raises(DriverError):
        put(driver, b"2")
    put(driver, b"3")
    assert bodies_of(driver.lease([("q", 10)], WAIT)) == [b"1", b"3"]


def test_a_server_that_is_killed_in_mid_traffic_ends_the_connection(
    dedicated_sandbox: Callable[..., Sandbox],
) -> None:
    sandbox = dedicated_sandbox(lock=30)
    driver = sandbox.driver()
    put(driver, b"1", b"2")
    [first] = driver.lease([("q", 1)], WAIT)
    sandbox.server.kill()
    calls: list[Callable[[], Any]] = [
        lambda: driver.ack([first]),
        lambda: driver.renew([first]),
        lambda: driver.nack([first], 5),
        lambda: driver.lease([("q", 1)], 1),
        lambda: driver.put([Outgoing("q", message())]),
        lambda: driver.size("q"),
        driver.topology.version,
    ]
    for call in calls:
        with pytest.raises(DriverError, match="Service Bus"):
            call()
    sandbox.server.start()
    again = sandbox.driver()
    assert bodies_of(again.lease([("q", 10)], WAIT)) == [b"2"]


def test_an_unresponsive_server_ends_the_connection(
    dedicated_sandbox: Callable[..., Sandbox], monkeypatch: pytest.MonkeyPatch
) -> None:
    sandbox = dedicated_sandbox(lock=30)
    driver = sandbox.driver()
    put(driver, b"1")
    [first] = driver.lease([("q", 1)], WAIT)
    monkeypatch.setattr(links, "REQUEST_TIMEOUT", 0.2)
    sandbox.server.pause()
    calls: list[Callable[[], Any]] = [
        lambda: driver.put([Outgoing("q", message())]),
        lambda: driver.ack([first]),
        lambda: driver.lease([("q", 1)], 1),  # opens a new connection
    ]
    for call in calls:
        with pytest.raises(DriverError, match="Service Bus"):
            call()


def test_connecting_fails_without_a_server(dedicated_sandbox: Callable[..., Sandbox]) -> None:
    sandbox = dedicated_sandbox()
    sandbox.server.kill()
    with pytest.raises(DriverError):
        sandbox.driver().topology.version()


@pytest.mark.parametrize("received", [1, 100, 450], ids=["header", "open", "token"])
def test_a_link_that_is_reset_while_it_opens_closes_its_socket(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch, received: int
) -> None:
    if sandbox.server.service:
        pytest.skip("a real service has no proxy")
    connect, sockets = socket.create_connection, []

    def create_connection(address: Any, *arguments: Any, **options: Any) -> socket.socket:
        sock = connect(address, *arguments, **options)
        if address[1] == proxy.port:
            sockets.append(sock)
        return sock

    with Proxy(sandbox.server.port) as proxy:
        monkeypatch.setattr(socket, "create_connection", create_connection)
        proxy.cut_after_broker_bytes = received
        url = url_of(sandbox.server).replace(f":{sandbox.server.port}/", f":{proxy.port}/")
        with (
            Connection(url, transport_options={"prefix": sandbox.prefix}) as connection,
            pytest.raises(exceptions.OperationalError, match="Service Bus"),
        ):
            connection.ensure_connection(max_retries=0)
    assert {sock.fileno() for sock in sockets} == {-1}


def test_an_older_library_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    bus = pytest.importorskip("azure.servicebus")
    monkeypatch.setattr(bus, "__version__", "7.14.3")
    with pytest.raises(
        ImportError, match=r"requires azure-servicebus 7\.15 or later, found 7\.14\.3"
    ):
        links.Azure()


@pytest.mark.parametrize(
    ("name", "condition", "full"),
    [
        ("ServiceBusQuotaExceededError", None, True),
        ("MessagingEntityDisabledError", None, True),
        ("MessageSizeExceededError", None, False),
        ("ServiceBusError", b"amqp:not-allowed", False),
        ("ServiceBusError", b"com.microsoft:argument-error", False),
        ("ServiceBusError", b"com.microsoft:argument-out-of-range", False),
    ],
)
def test_a_rejection_is_reported_as_temporary_or_permanent(
    driver: ServiceBusDriver,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    condition: bytes | None,
    full: bool,
) -> None:
    put(driver, b"1")
    sender = driver.namespace.sender("q")
    error = getattr(sender.azure.errors, name)(message="rejected", condition=condition)

    def send(*_: Any, **__: Any) -> None:
        raise error

    monkeypatch.setattr(sender._endpoint, "send_messages", send)
    going = [Outgoing("q", message(b"2")), Outgoing("q", message(b"3"))]
    assert [(each.place, each.full) for each in driver.put(going).refused] == [(0, full), (1, full)]
