"""examples/fastapi_orders.py, served by uvicorn and called by HTTP."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest

from ...support.installed import require_module
from ...support.ports import free_ports
from ...support.waiting import TIMEOUT, wait_until
from .conftest import Programs, pause, ready_count

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from minibroker_client import Connection

    from ...support.servers.base import AmqpServer
    from ...support.servers.process import ServerProcess

httpx = require_module("httpx")
require_module("fastapi")
require_module("uvicorn")


class Application:
    """The application, on a port that survives a restart, and an HTTP client for it."""

    def __init__(self, programs: Programs, url: str, directory: Path) -> None:
        self.programs = programs
        self.port = free_ports(1)[0]
        self.variables = {"BROKER_URL": url, "PACKED": str(directory / "packed.db")}
        address = f"http://127.0.0.1:{self.port}"
        self.http = httpx.Client(base_url=address, timeout=TIMEOUT, trust_env=False)

    def start(self) -> ServerProcess:
        command = ("-m", "uvicorn", "--port", str(self.port), "fastapi_orders:app")
        return self.programs.start("running on", *command, **self.variables)

    def order(self, number: int) -> int:
        """Place an order and return the HTTP status."""
        status: int = self.http.put(f"/orders/{number}", params={"what": "tea"}).status_code
        return status

    def packed(self) -> dict[str, Any]:
        packed: dict[str, Any] = self.http.get("/orders").json()
        return packed

    def wait_for(self, number: int) -> None:
        """Wait until exactly the first `number` orders are packed."""
        wait_until(lambda: len(self.packed()) >= number, f"the packing of {number} orders")
        assert self.packed() == {str(each): "tea" for each in range(number)}


@pytest.fixture
def application(
    fresh_amqp_server: AmqpServer, programs: Programs, tmp_path: Path
) -> Iterator[Application]:
    instance = Application(programs, fresh_amqp_server.url, tmp_path)
    yield instance
    instance.http.close()


def test_killed_application_finishes_its_work_after_a_restart(
    application: Application, connection: Connection
) -> None:
    killed = application.start()
    assert [application.order(number) for number in range(5)] == [202] * 5
    application.wait_for(5)
    pause(killed)
    for number in range(5, 30):
        order = {"number": number, "what": "tea"}
        connection.Producer().publish(order, routing_key="orders", delivery_mode=2)
    wait_until(lambda: ready_count(connection, "orders") < 25, "a delivery")
    killed.kill()
    application.start()
    application.wait_for(30)


def test_orders_during_a_broker_outage_are_accepted_after_it(
    application: Application, fresh_amqp_server: AmqpServer
) -> None:
    application.start()
    assert [application.order(number) for number in range(5)] == [202] * 5
    fresh_amqp_server.kill()
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(application.order, number) for number in range(5, 8)]
        fresh_amqp_server.start()
        assert [each.result() for each in waiting] == [202] * 3
    application.wait_for(8)
