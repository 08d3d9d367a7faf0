from __future__ import annotations

import asyncio
import secrets
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import aio

from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT
from ..backends.namespaces import KINDS, empty_redis_database, howto_driver
from ..recovery.conftest import proxy, real_broker, scheme
from .running import Run

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from pathlib import Path

__all__ = ["proxy", "real_broker", "scheme"]

BACKENDS = [kind for kind in KINDS if kind in {"redis", "nats"}]


@pytest.fixture(params=["memory", "file", "amqp", "minibroker", "sqlite", *BACKENDS])
def broker_url(
    request: pytest.FixtureRequest, real_broker: Broker, tmp_path: Path
) -> Iterator[Any]:
    """Yield the URL or broker to pass to `aio.connect`, for each transport."""
    if request.param == "memory":
        yield real_broker
    elif request.param == "file":
        yield f"file://{tmp_path}/queues"
    elif request.param == "sqlite":
        yield f"{howto_driver()}:///{tmp_path}/queues.db"
    elif request.param == "redis":
        yield empty_redis_database()
    elif request.param == "nats":
        server = shared_server("nats")
        yield f"nats://{server.host}:{server.port}/t{secrets.token_hex(6)}"
    else:
        with real_broker.listen() as server:
            yield server.url if request.param == "amqp" else server.native_url


@pytest.fixture
def run(broker_url: Any) -> Run:
    """Return a function that runs a coroutine function with a connection, within `TIMEOUT`.

    Asyncio's debug mode detects calls from the wrong thread. It doubles a test's duration, so only
    the AMQP transport enables it.
    """

    def run_test(test: Callable[[Any], Awaitable[Any]]) -> Any:
        async def main() -> Any:
            async with asyncio.timeout(TIMEOUT), aio.connect(broker_url) as connection:
                return await test(connection)

        return asyncio.run(main(), debug=str(broker_url).startswith("amqp:"))

    return run_test
