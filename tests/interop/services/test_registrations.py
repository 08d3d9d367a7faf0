"""examples/registrations.py, FastStream's first example on our client."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import aio

from ...support.installed import require_module
from ...support.waiting import TIMEOUT, wait_until
from .conftest import Programs, pause, ready_count, resume

if TYPE_CHECKING:
    from collections.abc import Iterable

    from minibroker_client import Connection

    from ...support.servers.base import AmqpServer


def register(connection: Connection, numbers: Iterable[int]) -> None:
    for number in numbers:
        body = {"user": "Ann", "user_id": number}
        connection.Producer().publish(body, routing_key="in", delivery_mode=2)


def wait_for_registrations(connection: Connection, numbers: Iterable[int]) -> None:
    """Wait until all these users are registered. Redeliveries may cause duplicates."""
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
    connection.Producer().publish("nobody", routing_key="in")  # rejected; the service continues
    register(connection, range(5))
    wait_for_registrations(connection, range(5))
    pause(service)
    register(connection, range(5, 30))
    wait_until(lambda: ready_count(connection, "in") < 25, "a delivery")
    service.kill()
    programs.start("ready", *program)
    wait_for_registrations(connection, range(5, 30))


def test_service_recovers_after_the_broker_is_killed(
    fresh_amqp_server: AmqpServer, connection: Connection, programs: Programs
) -> None:
    service = programs.start("ready", "registrations.py", fresh_amqp_server.url)
    pause(service)
    register(connection, range(25))
    wait_until(lambda: ready_count(connection, "in") < 25, "a delivery")
    fresh_amqp_server.restart()
    resume(service)
    with connection.clone() as reconnected:
        wait_for_registrations(reconnected, range(25))
        register(reconnected, range(25, 30))
        wait_for_registrations(reconnected, range(25, 30))


@pytest.mark.filterwarnings("default")  # FastStream's
def test_service_shares_the_work_with_the_faststream_service(
    fresh_amqp_server: AmqpServer, programs: Programs
) -> None:
    rabbit = require_module("faststream.rabbit")
    url = fresh_amqp_server.url
    programs.start("ready", "registrations.py", url)
    theirs = rabbit.RabbitBroker(url, logger=None)
    users, results = (rabbit.RabbitQueue(each, durable=True) for each in ("in", "out"))
    handled_by_faststream: list[int] = []

    @theirs.subscriber(users)
    @theirs.publisher(results)
    async def handle(user: str, user_id: int) -> str:
        handled_by_faststream.append(user_id)
        return f"User: {user_id} - {user} registered"

    async def main() -> None:
        async with asyncio.timeout(TIMEOUT), theirs, aio.connect(url) as ours:
            await theirs.start()
            channel = await ours.channel()
            for number in range(0, 40, 2):
                await theirs.publish({"user": "Ann", "user_id": number}, users)
                body: Any = {"user": "Ann", "user_id": number + 1}
                await channel.default_exchange.publish(body, "in")
            received = []
            async for message in await channel.declare_queue("out", durable=True):
                received.append(message.payload)
                message.ack()
                if len(received) == 40:
                    break
            assert set(received) == {f"User: {number} - Ann registered" for number in range(40)}

    asyncio.run(main())
    assert 0 < len(handled_by_faststream) < 40
