"""taskiq over aio-pika, with real workers."""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import TYPE_CHECKING, Any

import pytest

from ...support.installed import require_module
from ...support.proxy import Proxy
from ...support.waiting import wait_until
from .programs import Workers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from ...support.servers.base import AmqpServer

taskiq = require_module("taskiq")
taskiq_aio_pika = require_module("taskiq_aio_pika")
pytestmark = pytest.mark.filterwarnings("default")  # third-party warnings


@pytest.fixture
def proxy(amqp_server: AmqpServer) -> Iterator[Proxy]:
    proxy = Proxy(amqp_server.port)
    yield proxy
    proxy.close()


@pytest.fixture
def workers(
    amqp_server: AmqpServer, proxy: Proxy, name: Callable[[str], str], tmp_path: Path
) -> Iterator[Workers]:
    """Yield workers that connect through the proxy."""
    program = ["taskiq", "worker", "taskiq_app:broker", "--workers", "1", "--max-async-tasks", "1"]
    url = amqp_server.url.replace(str(amqp_server.port), str(proxy.port))
    instance = Workers(program, "Listening started", url, name("taskiq"), tmp_path)
    yield instance
    instance.close()


@pytest.fixture
def send(amqp_server: AmqpServer, workers: Workers) -> Callable[..., None]:
    """Return a function that calls a task, as in `send("write", "text")`."""

    async def one(task: str, arguments: tuple[Any, ...], labels: dict[str, Any]) -> None:
        queue = taskiq_aio_pika.Queue(
            name=workers.queue, type=taskiq_aio_pika.QueueType.CLASSIC, max_priority=10
        )
        exchange = taskiq_aio_pika.Exchange(name=f"{workers.queue}.x")
        broker = taskiq_aio_pika.AioPikaBroker(
            amqp_server.url,
            exchange=exchange,
            task_queues=[queue],
            delay_queue=taskiq_aio_pika.Queue(name=f"{workers.queue}.delay"),
            dead_letter_queue=taskiq_aio_pika.Queue(name=f"{workers.queue}.dead"),
        )
        await broker.startup()
        called = taskiq.kicker.AsyncKicker(task, broker, labels)
        await called.kiq(*arguments)
        await broker.shutdown()

    def send(task: str, *arguments: Any, **labels: Any) -> None:
        asyncio.run(one(task, arguments, labels))

    return send


def test_tasks_are_processed_in_order(workers: Workers, send: Callable[..., None]) -> None:
    for number in range(10):
        send("write", f"word {number}")
    workers.start()
    wait_until(lambda: len(workers.notes()) == 10, "all tasks")
    assert workers.notes() == [f"word {number}" for number in range(10)]


def test_a_delayed_task_comes_later(workers: Workers, send: Callable[..., None]) -> None:
    workers.start()
    begun = monotonic()
    send("write", "later", delay=0.6)
    wait_until(lambda: workers.notes() == ["later"], "the delayed task")
    assert monotonic() - begun > 0.59


def test_a_higher_priority_goes_first(workers: Workers, send: Callable[..., None]) -> None:
    for priority in (1, 5, 9):
        send("write", f"priority {priority}", priority=priority)
    workers.start()
    wait_until(lambda: len(workers.notes()) == 3, "all tasks")
    assert workers.notes() == ["priority 9", "priority 5", "priority 1"]


def test_failed_task_is_retried(workers: Workers, send: Callable[..., None]) -> None:
    workers.start()
    send("flaky", "twice", 1, retry_on_error=True)
    wait_until(lambda: workers.notes() == ["twice", "twice"], "the second attempt")


def test_task_of_a_killed_worker_goes_to_another_one(
    workers: Workers, send: Callable[..., None]
) -> None:
    killed = workers.start()
    send("endless", "unlucky")
    wait_until(lambda: workers.notes() == ["unlucky"], "the first attempt")
    killed.kill()
    workers.start()
    wait_until(lambda: workers.notes() == ["unlucky", "unlucky"], "the second attempt")


def test_worker_recovers_after_a_lost_connection(
    workers: Workers, send: Callable[..., None], proxy: Proxy
) -> None:
    workers.start()
    send("write", "before")
    wait_until(lambda: workers.notes() == ["before"], "the first task")
    proxy.cut()
    send("write", "after")
    # The worker acks after a task, so it repeats the task if the connection drops in between.
    wait_until(lambda: "after" in workers.notes(), "the task after reconnecting")
    assert set(workers.notes()) == {"before", "after"}
