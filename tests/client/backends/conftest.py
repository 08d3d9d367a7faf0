"""Fixtures for connections to an in-memory backend, and a manual clock."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client.backends.core import channel as backend_channel
from minibroker_client.backends.core import connection as backend_connection
from minibroker_client.backends.core import (
    expiry,
    fetch_scheduler,
    lease_table,
    missing_queues,
    publishing,
    shared,
    sweeper,
    topology,
    topology_cache,
    write_batch,
)
from minibroker_client.backends.core.lifetime import queue_lifetime, registration, temporary

from ...support.installed import require_module
from .fake import Clock, FakeBackend, FakeClient, connected
from .namespaces import HOWTO_KIND, KINDS, clients_in_namespace

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from ..transport.clients import TransportClient


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Install a manual clock for the connections that are opened afterwards."""
    clock = Clock()
    parts = topology_cache, write_batch, fetch_scheduler, lease_table, missing_queues
    usage = queue_lifetime, registration, temporary, topology
    core = backend_connection, shared, backend_channel, publishing, expiry, sweeper
    for module in (*core, *parts, *usage):
        monkeypatch.setattr(module, "time", clock)
    monkeypatch.setattr(sweeper, "_run", lambda *_: None)  # tests call `run_once` instead
    return clock


@pytest.fixture
def open_client(clock: Clock) -> Iterator[Callable[..., FakeClient]]:
    """Yield a function that opens connections to one in-memory backend."""
    with connected() as open_client:
        yield open_client


@pytest.fixture
def client(open_client: Callable[..., FakeClient]) -> FakeClient:
    """Return a client that has declared the queue `q`, with no recorded driver calls."""
    client = open_client()
    client.channel.call(QueueDeclare("q"))
    client.driver.calls.clear()
    return client


@pytest.fixture
def confirming(client: FakeClient) -> FakeClient:
    """Return the `client` fixture in confirm mode."""
    client.confirm()
    client.driver.calls.clear()
    return client


@pytest.fixture
def backend(client: FakeClient) -> FakeBackend:
    """Return the in-memory backend that `client` is connected to."""
    return client.driver.backend


@pytest.fixture(params=[HOWTO_KIND, *KINDS])
def each_kind(request: pytest.FixtureRequest) -> str:
    """Run the test once for each kind of backend server."""
    kind: str = request.param
    return kind


@pytest.fixture
def connect_to_each_backend(
    each_kind: str, tmp_path: Path
) -> Iterator[Callable[..., TransportClient]]:
    """Yield a function that connects to one namespace with short leases, for each backend."""
    with clients_in_namespace(each_kind, tmp_path) as open_client:
        yield open_client


@pytest.fixture
def kombu_clients(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Close Kombu's MongoDB clients after the test, because Kombu does not."""
    pymongo = require_module("pymongo")
    created: list[Any] = []

    def client(**named: Any) -> Any:
        created.append(pymongo.MongoClient[Any](**named))
        return created[-1]

    monkeypatch.setattr(require_module("kombu.transport.mongodb"), "MongoClient", client)
    yield
    for each in created:
        each.close()
