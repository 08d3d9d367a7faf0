from __future__ import annotations

import asyncio
import secrets
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import aio

from ...support.servers.shared import shared_server
from ..remote.places import KINDS, howto_driver, own_database
from ..resilience.conftest import proxy, real_broker, scheme
from .running import SECONDS, Run

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from pathlib import Path

__all__ = ["proxy", "real_broker", "scheme"]

SYSTEMS = [kind for kind in KINDS if kind in {"redis", "nats"}]


@pytest.fixture(params=["memory", "file", "amqp", "minibroker", "sqlite", *SYSTEMS])
def where(request: pytest.FixtureRequest, real_broker: Broker, tmp_path: Path) -> Iterator[Any]:
    """What `aio.connect` gets, for each transport."""
    if request.param == "memory":
        yield real_broker
    elif request.param == "file":
        yield f"file://{tmp_path}/queues"
    elif request.param == "sqlite":
        yield f"{howto_driver()}:///{tmp_path}/queues.db"
    elif request.param == "redis":
        yield own_database()
    elif request.param == "nats":
        server = shared_server("nats")
        yield f"nats://{server.host}:{server.port}/t{secrets.token_hex(6)}"
    else:
        with real_broker.listen() as server:
            yield server.url if request.param == "amqp" else server.native_url


@pytest.fixture
def run(where: Any) -> Run:
    """`run(test)`: runs a coroutine function with a connection, for at most `SECONDS`.

    One of the places has asyncio's debug mode, which finds calls of a wrong thread and takes as
    long as the test itself.
    """

    def runs(test: Callable[[Any], Awaitable[Any]]) -> Any:
        async def main() -> Any:
            async with asyncio.timeout(SECONDS), aio.connect(where) as connection:
                return await test(connection)

        return asyncio.run(main(), debug=str(where).startswith("amqp:"))

    return runs
