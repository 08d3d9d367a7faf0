from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.servicebus import ServiceBusDriver, namespace
from minibroker_client.remote.driver import DriverError, QueueInfo
from minibroker_client.transport.base import Address

from .conftest import put

if TYPE_CHECKING:
    from .conftest import Sandbox


class Management:
    """A stub of the management client that can fail on demand."""

    def __init__(self, error: Exception | None = None) -> None:
        self.error = error
        self.queues: dict[str, Any] = {}
        self.closed = False

    def create_queue(self, name: str, **options: Any) -> None:
        if self.error is not None:
            raise self.error
        if name in self.queues:
            raise pytest.importorskip("azure.core.exceptions").ResourceExistsError(name)
        self.queues[name] = options

    def get_queue(self, name: str) -> Any:
        return SimpleNamespace(name=name, **self.queues[name])

    def update_queue(self, properties: Any) -> None:
        options = vars(properties)
        self.queues[options.pop("name")] = options

    def delete_queue(self, name: str) -> None:
        if self.error is not None:
            raise self.error
        if name not in self.queues:
            raise pytest.importorskip("azure.core.exceptions").ResourceNotFoundError(name)
        del self.queues[name]

    def get_queue_runtime_properties(self, name: str) -> Any:
        assert name in self.queues
        return SimpleNamespace(active_message_count=7)

    def close(self) -> None:
        self.closed = True


def test_queues_are_created_and_deleted_if_permitted(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    management = driver.namespace.admin = Management()
    driver.declare(QueueInfo("q", {}))
    driver.declare(QueueInfo("q", {}))
    options = management.queues[sandbox.name("q")]
    assert (options["lock_duration"].total_seconds(), options["max_delivery_count"]) == (5, 2000)
    assert driver.size("q") == 7
    driver.delete("q")
    driver.delete("q")
    assert management.queues == {}
    driver.close()
    assert management.closed


def test_dead_lettering_on_expiry_is_also_enabled_on_an_existing_queue(
    driver: ServiceBusDriver, sandbox: Sandbox
) -> None:
    management = driver.namespace.admin = Management()
    keeps = "dead_lettering_on_message_expiration"
    driver.namespace.create("q")
    assert not management.queues[sandbox.name("q")][keeps]
    for queue in ("q", "new", "new"):
        driver.namespace.create(queue, dead_letter_expired=True)
        assert management.queues[sandbox.name(queue)][keeps]


@pytest.mark.parametrize(("status", "goes_on"), [(401, True), (403, True), (500, False)])
def test_a_client_without_the_manage_right_uses_existing_queues(
    driver: ServiceBusDriver, status: int, goes_on: bool
) -> None:
    core = pytest.importorskip("azure.core.exceptions")
    error = core.HttpResponseError("no")
    error.status_code = status
    driver.namespace.admin = Management(error)
    if goes_on:
        driver.declare(QueueInfo("q", {}))
        assert driver.namespace.admin is None
        assert driver.features.size_is_expensive
    else:
        with pytest.raises(DriverError, match="no"):
            driver.declare(QueueInfo("q", {}))


def test_other_management_errors_end_the_connection(driver: ServiceBusDriver) -> None:
    core = pytest.importorskip("azure.core.exceptions")
    driver.namespace.admin = Management(core.ServiceRequestError("unreachable"))
    with pytest.raises(DriverError, match="unreachable"):
        driver.declare(QueueInfo("q", {}))
    with pytest.raises(DriverError, match="unreachable"):
        driver.delete("q")


def test_queue_names_that_differ_only_in_case_conflict(driver: ServiceBusDriver) -> None:
    driver.declare(QueueInfo("Orders", {}))
    driver.declare(QueueInfo("Orders", {}))
    with pytest.raises(DriverError, match="'orders' conflicts with 'Orders'"):
        driver.declare(QueueInfo("orders", {}))
    driver.delete("Orders")
    driver.declare(QueueInfo("orders", {}))


def test_unused_links_are_closed(driver: ServiceBusDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    put(driver, b"1", queue="a")
    sender = driver.namespace.sender("a")
    monkeypatch.setattr(namespace, "UNUSED_LINK_TIMEOUT", -1)
    put(driver, b"1", queue="b")
    assert sender._endpoint is None
    put(driver, b"2", queue="a")


def test_the_management_api_is_not_used_with_an_emulator() -> None:
    address = Address("azureservicebus", "name.servicebus.windows.net", None, "policy", "a2V5")
    clients = namespace.Namespace(address, "p-", True, 30)
    assert clients.admin is not None
    assert clients.name("q") == "p-q"
    clients.close()
    assert namespace.Namespace(address, "", False, 30).admin is None
