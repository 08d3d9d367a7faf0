"""The backends to benchmark, each on its own server, and the setup that Kombu needs for them.

Some emulators lack features that Kombu expects, so Kombu is patched as documented below. Each patch
runs once per queue or connection and adds no cost per message.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from importlib import import_module
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from ..libraries.backend_clients import (
    WINDOW,
    KombuClient,
    NatsClient,
    OurClient,
    RedisStreamClient,
)
from .launchers import create_server, url_of

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import ExitStack
    from pathlib import Path

    import pytest

    from ..libraries.backend_clients import BackendClient

    Opens = Callable[[], BackendClient]

__all__ = [
    "BACKENDS",
    "Backend",
    "ClientFactories",
    "kombu_settings",
    "start_backend",
    "start_server",
]


@dataclass(frozen=True, slots=True)
class Backend:
    """A backend to benchmark, and the library to compare with."""

    name: str
    kind: str
    """The kind of server to start."""
    number: int
    """Messages per turn, chosen so that the slower contender takes at most half a second."""
    synced: bool = False
    """Whether the server syncs each command to disk before it replies."""
    peer: str = "Kombu"


BACKENDS = [
    Backend("Redis", "redis", 500),
    Backend("Redis, synced", "redis", 200, synced=True),
    Backend("Redis", "redis", 500, peer="redis-py"),
    Backend("Valkey", "valkey", 500),
    Backend("SQS by ministack", "ministack", 100),
    Backend("SQS by moto", "moto", 20),
    Backend("MongoDB", "mongodb", 200),
    Backend("Service Bus stand-in", "azureservicebus", 150),
    Backend("NATS JetStream", "nats", 500, peer="nats-py"),
]


@dataclass(frozen=True, slots=True)
class ClientFactories:
    """For each contender, a function that opens a client with its own queue."""

    ours: Opens
    windowed: Opens
    theirs: Opens
    """Opens the peer's client."""
    their_window: Opens | None = None
    """Opens the peer's client with the same confirm window, if the peer supports one."""


def start_backend(
    backend: Backend, directory: Path, closing: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> ClientFactories:
    """Start a backend's server, and return the functions that connect to it."""
    server = start_server(backend, directory, closing)
    url = url_of(server)
    ours, windowed = partial(OurClient, url), partial(OurClient, url, WINDOW)
    if backend.peer == "redis-py":
        return ClientFactories(ours, windowed, partial(RedisStreamClient, url))
    if backend.peer == "nats-py":
        return ClientFactories(
            ours, windowed, partial(NatsClient, url), partial(NatsClient, url, WINDOW)
        )
    their_url, options = kombu_settings(server, url, monkeypatch, closing)
    return ClientFactories(ours, windowed, partial(KombuClient, their_url, options))


def start_server(backend: Backend, directory: Path, closing: ExitStack) -> Any:
    """Start a backend's server, which `closing` stops."""
    # The emulator's locks must outlast a batch that is received at once and acked one by one.
    options = {"lock": 60} if backend.kind == "azureservicebus" else {}
    server = closing.enter_context(create_server(backend.kind, directory, **options))
    if server.backend == "redis" and not backend.synced and not server.service:
        with import_module("redis").Redis.from_url(server.url) as client:
            client.config_set("appendonly", "no")
    return server


def kombu_settings(
    server: Any, url: str, monkeypatch: pytest.MonkeyPatch, closing: ExitStack
) -> tuple[str, dict[str, Any]]:
    """Return Kombu's URL and transport options. Polling only matters once a queue is empty."""
    if server.backend == "redis":
        return url, {"polling_interval": 0.1}
    if server.backend == "sqs":
        return url, {"region": "us-east-1"}
    if server.backend == "mongodb":
        _patch_kombu_mongodb(monkeypatch, closing)
        return f"mongodb://{server.host}:{server.port}/kombu", {}
    _patch_kombu_service_bus(server.url, monkeypatch)
    return "azureservicebus://test:test@stand-in", {}


def _patch_kombu_mongodb(monkeypatch: pytest.MonkeyPatch, closing: ExitStack) -> None:
    """Track Kombu's MongoDB clients in order to close them, because Kombu does not."""
    pymongo: Any = import_module("pymongo")
    theirs: Any = import_module("kombu.transport.mongodb")

    def client(**named: Any) -> Any:
        made = pymongo.MongoClient(**named)
        closing.callback(made.close)
        return made

    monkeypatch.setattr(theirs, "MongoClient", client)


class _NoManagement:
    """A stub for Azure's HTTP management client. The emulator creates queues on first use."""

    def create_queue(self, **_: Any) -> None:
        """Do nothing."""

    def get_queue_runtime_properties(self, _: str) -> Any:
        """Report an empty queue."""
        return SimpleNamespace(total_message_count=0)

    def delete_queue(self, _: str) -> None:
        """Do nothing; the queue is left in place."""


def _patch_kombu_service_bus(connection_string: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make Kombu use the emulator's port without TLS, which its URLs cannot express.

    The HTTP management client is replaced with a stub.
    """
    channel: Any = import_module("kombu.transport.azureservicebus").Channel

    def parse(self: Any) -> None:
        self._namespace, self._connection_string = "stand-in", connection_string

    monkeypatch.setattr(channel, "_try_parse_connection_string", parse)
    monkeypatch.setattr(channel, "queue_mgmt_service", _NoManagement())
