"""Compares the asyncio client on NATS and Redis with their own asyncio libraries, on one server."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from ...harness.race import Contender, Race
from ...peers.libraries.asyncio_backend_clients import NatsPy, Ours, RedisPy, run_concurrently
from ...peers.servers.launchers import create_server, url_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from ...conftest import RunRace, Sized
    from ...peers.libraries.asyncio_backend_clients import AsyncClient

NUMBER = 200
CONCURRENCY = 50
"""The number of concurrent tasks."""
ROUNDS = 7
PEERS: dict[str, type[AsyncClient]] = {"nats": NatsPy, "redis": RedisPy}


@pytest.fixture(scope="module", params=PEERS)
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Any]:
    with create_server(request.param, tmp_path_factory.mktemp("asyncio-backend")) as started:
        yield started


def contender(runner: asyncio.Runner, end: AsyncClient, work: str, number: int) -> Contender:
    """Return a contender that runs one workload with one client."""
    operation, _, tasks = work.partition(", ")
    concurrency = CONCURRENCY if tasks else 1

    async def cycle() -> None:
        await end.publish()
        await end.get()

    async def publish() -> None:
        await run_concurrently(end.publish, number, concurrency)

    steps: dict[str, Callable[[], Any]] = {
        "cycle": lambda: run_concurrently(cycle, number, concurrency),
        "publish": publish,
        "consume and ack": lambda: end.consume(number),
    }  # fmt: skip

    async def prepare() -> None:
        await end.purge()
        if operation.startswith("consume"):
            await run_concurrently(end.publish, number, min(CONCURRENCY, number))

    return Contender(
        end.name, lambda: runner.run(steps[operation]()), number, lambda: runner.run(prepare())
    )


@pytest.mark.parametrize(
    "work",
    [
        "cycle",
        f"cycle, {CONCURRENCY} tasks",
        "publish",
        f"publish, {CONCURRENCY} tasks",
        "consume and ack",
    ],
)
def bench_asyncio_backend(server: Any, run_race: RunRace, sized: Sized, work: str) -> None:
    number = max(sized(NUMBER), CONCURRENCY)
    url = url_of(server)
    with asyncio.Runner() as runner:
        ours, theirs = Ours(), PEERS[server.kind]()
        for end in (ours, theirs):
            runner.run(end.open(url))
        first, second = (contender(runner, end, work, number) for end in (ours, theirs))
        run_race(Race(f"asyncio on {server.kind}: {work}", first, second), ROUNDS)
        for end in (ours, theirs):
            runner.run(end.close())
