"""The test servers for the backends, and an isolated namespace on them for each test.

Each server is started once for all tests and stopped when the process exits. A namespace is a name
that no other test uses, so the tests can also run against real services.
"""

from __future__ import annotations

import os
import re
import secrets
import sys
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

from minibroker_client.settings.parameters import Parameters
from minibroker_client.transport import get_transport, register

from ...support.servers.backends import BackendServer
from ...support.servers.shared import shared_server
from ..transport.clients import TransportClient

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client.transport.base import Address

__all__ = [
    "HOWTO_KIND",
    "KINDS",
    "SHORT",
    "address_of",
    "clients_in_namespace",
    "empty_redis_database",
    "howto_driver",
]  # fmt: skip

HOWTO = Path(__file__).resolve().parents[3] / "docs/backends/writing-a-transport.md"
_ALL = ["redis", "valkey", "moto", "ministack", "mongodb", "postgresql", "nats", "azureservicebus"]
KINDS = [
    kind for kind in _ALL if kind in os.environ.get("MINIBROKER_TEST_SYSTEMS", kind).split(",")
]
"""The server kinds to test: all, or the comma-separated list in MINIBROKER_TEST_SYSTEMS."""
HOWTO_KIND = "docs/backends/writing-a-transport.md"
"""The documentation's example driver, which needs no server."""
SHORT = 2
"""The shortest lease that all backends support, in seconds."""


def howto_driver() -> str:
    """Register the documentation's example driver, and return its URL scheme."""
    if "howto_sqlite" not in sys.modules:
        code = re.search(
            r"^```python\n(.*?)^```$", HOWTO.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE
        )
        assert code is not None
        module = ModuleType("howto_sqlite")
        exec(compile(code[1], str(HOWTO), "exec"), module.__dict__)
        sys.modules["howto_sqlite"] = module
    register("sqlite", "howto_sqlite")
    return "sqlite"


def url_of(server: BackendServer) -> str:
    """Return a server's URL in the client's format, which may differ from `server.url`."""
    if server.service:
        return server.service
    if server.backend == "sqs":
        return f"sqs://key:secret@{server.host}:{server.port}/"
    if server.backend == "azureservicebus":
        emulator = "UseDevelopmentEmulator=true"
        return f"azureservicebus://test:test@{server.host}:{server.port}/?{emulator}"
    return server.url


def empty_redis_database() -> str:
    """Flush a database of the shared Redis that holds no test's namespace, and return its URL."""
    import redis  # noqa: PLC0415 -- an optional dependency

    server = shared_server("redis")
    with redis.Redis(server.host, server.port, db=9) as client:
        client.flushdb()
    return f"redis://{server.host}:{server.port}/9"


def address_of(url: str, options: dict[str, Any]) -> Address:
    """Return the address for a URL, with a prefix that no other test uses."""
    own = {"prefix": f"t{secrets.token_hex(6)}", **options}
    return Parameters().with_url(url).address(own)


@contextmanager
def clients_in_namespace(kind: str, directory: Path) -> Iterator[Callable[..., TransportClient]]:
    """Yield a function that connects clients to one new namespace, and close them on exit."""
    clients: list[TransportClient] = []
    if kind == HOWTO_KIND:
        url = f"{howto_driver()}:///{directory}/queues.db"
    else:
        url = url_of(shared_server(kind))
    first = address_of(url, {})

    def open_client(lease: float = SHORT, **options: Any) -> TransportClient:
        address = replace(first, options={**first.options, "lease": lease, **options})
        clients.append(TransportClient(get_transport(address.transport), address))
        return clients[-1]

    yield open_client
    for client in clients:
        client.connection.close()
