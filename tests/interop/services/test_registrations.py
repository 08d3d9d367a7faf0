"""examples/registrations.py, FastStream's first example on our client."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import aio

from ...support.installed import require_module
from ..frameworks.workers import until
from .conftest import TIMEOUT, Programs, go_on, pause, ready_in

if TYPE_CHECKING:
    from collections.abc import Iterable

    from minibroker_client import Connection

    from ...support.servers.base import AmqpServer


def register(connection: Connection, numbers: Iterable[int]) -> None:
    for number in numbers:
        body = {"user": "Ann", "user_id": number}
        connection.Producer().publish(body, routing_key="in", delivery_mode=2)


def registered(connection: Connection, numbers: Iterable[int]) -> None:
    """Wait until all of them are; what was at hand may be so twice."""
    missing = {f"User: {number} - Ann registered" for number in numbers}
    results = connection.SimpleQueue("out", queue_opts={"durable": True})
    while missing:
        message = results.get(timeout=TIMEOUT)
        missing.discard(message.payload)
        message.ack()
    results.close()


def test_killed_service_finishes_its_work_after_a_restart(
    fresh_amqp_server: AmqpServer, connection: Connection, programs: Programs
) -> None:
    program = ("registrations.py", fresh_amqp_server.url)
    service = programs.start("ready", *program)
    connection.Producer().publish("nobody", routing_key="in")  # is refused, and ends nothing
    register(connection, range(5))
    registered(connection, range(5))
    pause(service)
    register(connection, range(5, 30))
    until(lambda: ready_in(connection, "in") < 25, "a delivery")
    service.kill()
    programs.start("ready", *program)
    registered(connection, range(5, 30))


def test_service_recovers_after_the_broker_is_killed(
    fresh_amqp_server: AmqpServer, connection: Connection, programs: Programs
) -> None:
    service = programs.start("ready", "registrations.py", fresh_amqp_server.url)
    pause(service)
    register(connection, range(25))
    until(lambda: ready_in(connection, "in") < 25, "a delivery")
    fresh_amqp_server.restart()
    go_on(service)
    with connection.clone() as anew:
        registered(anew, range(25))
        register(anew, range(25, 30))
        registered(anew, range(25, 30))


@pytest.mark.filterwarnings("default")  # FastStream's
def test_service_shares_the_work_with_the_faststream_service(
    fresh_amqp_server: AmqpServer, programs: Programs
) -> None:
    rabbit = require_module("faststream.rabbit")
    url = fresh_amqp_server.url
    programs.start("ready", "registrations.py", url)
    theirs = rabbit.RabbitBroker(url, logger=None)
    users, results = (rabbit.RabbitQueue(each, durable=True) for each in ("in", "out"))
    done_by_them: list[int] = []

    @theirs.subscriber(users)
    @theirs.publisher(results)
    async def handle(user: str, user_id: int) -> str:
        done_by_them.append(user_id)
        return f"User: {user_id} - {user} registered"

    async def main() -> None:
        async with asyncio.timeout(TIMEOUT), theirs, aio.connect(url) as ours:
            await theirs.start()
            channel = await ours.channel()
            for number in range(0, 40, 2):
                await theirs.publish({"user": "Ann", "user_id": number}, users)
                body: Any = {"user": "Ann", "user_id": number + 1}
                await channel.default_exchange.publish(body, "in")
            came = []
            async for message in await channel.declare_queue("out", durable=True):
                came.append(message.payload)
                message.ack()
                if len(came) == 40:
                    break
            assert set(came) == {f"User: {number} - Ann registered" for number in range(40)}

    asyncio.run(main())
    assert 0 < len(done_by_them) < 40
