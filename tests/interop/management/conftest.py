"""RabbitMQ and MiniBroker with their HTTP APIs, so that both get the same requests."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from ...management.api_client import ApiClient
from ...management.web_ui.browser import (  # noqa: F401 -- fixtures and their hook
    chromium,
    open_page,
    pytest_runtest_teardown,
)
from ...support.servers.base import AmqpServer
from ...support.servers.serve import MiniBrokerServer
from ...support.servers.shared import reserved_server
from ...support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

KINDS = ("minibroker", "rabbitmq")


@dataclass
class ManagedServer:
    """A server and the URL of its HTTP API."""

    server: AmqpServer
    url: str
    metrics: str
    """The base URL of the Prometheus endpoint."""

    @property
    def api(self) -> ApiClient:
        return ApiClient(self.url)


@pytest.fixture(scope="module")
def real() -> Iterator[ManagedServer]:
    """Reserve a node, because the tests list and change node-wide state."""
    with reserved_server("rabbitmq-management") as server:
        ports = server.api_port, server.metrics_port
        found = ManagedServer(server, *(f"http://127.0.0.1:{port}" for port in ports))
        wait_for_api(lambda: found.api("GET", "/whoami"))
        yield found


@pytest.fixture(scope="session")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ManagedServer]:
    with MiniBrokerServer(tmp_path_factory.mktemp("minibroker"), "--management", "0") as server:
        url = server.management_url
        yield ManagedServer(server, url, url)
    assert "Traceback" not in server.log()


@pytest.fixture(params=KINDS)
def managed(request: pytest.FixtureRequest) -> ManagedServer:
    """Run a test against each of the two servers."""
    return request.getfixturevalue("ours" if request.param == "minibroker" else "real")


def wait_for_api(query):
    """Wait for a true result, ignoring missing fields because RabbitMQ's statistics lag."""

    def attempt():
        with suppress(LookupError, ConnectionRefusedError):
            return query()

    return wait_until(attempt, "the expected API response")
