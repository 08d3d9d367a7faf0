"""dramatiq, with real workers."""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Any

import pytest

from ...support.installed import require_module
from ...support.waiting import wait_until
from .programs import Workers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from ...support.servers.base import AmqpServer

dramatiq = require_module("dramatiq")
rabbitmq = require_module("dramatiq.brokers.rabbitmq")
pika = require_module("pika")
pytestmark = pytest.mark.filterwarnings("default")  # third-party warnings


@pytest.fixture
def workers(
    amqp_server: AmqpServer, name: Callable[[str], str], tmp_path: Path
) -> Iterator[Workers]:
    program = ["dramatiq", "dramatiq_app", "--processes", "1", "--threads", "1"]
    instance = Workers(program, "is ready for action", amqp_server.url, name("dramatiq"), tmp_path)
    yield instance
    instance.close()


@pytest.fixture
def broker(amqp_server: AmqpServer) -> Iterator[Any]:
    broker = rabbitmq.RabbitmqBroker(
        url=amqp_server.url, confirm_delivery=True, max_priority=10, middleware=[]
    )
    yield broker
    broker.close()


@pytest.fixture
def send(broker: Any, workers: Workers) -> Callable[..., None]:
    """Return a function that calls an actor, as in `send("write", "text")`."""

    def send(actor: str, *arguments: Any, delay: int | None = None, **options: Any) -> None:
        message = dramatiq.Message(workers.queue, actor, arguments, {}, options)
        broker.enqueue(message, delay=delay)

    return send


def test_messages_are_processed_in_order(workers: Workers, send: Callable[..., None]) -> None:
    words = [f"word {number}" for number in range(50)]
    for word in words:
        send("write", word)
    workers.start()
    wait_until(lambda: len(workers.notes()) == len(words), "all tasks")
    assert workers.notes() == words


def test_a_delayed_message_comes_later(workers: Workers, send: Callable[..., None]) -> None:
    workers.start()
    begun = monotonic()
    send("write", "later", delay=400)
    wait_until(lambda: workers.notes() == ["later"], "the delayed task")
    assert monotonic() - begun > 0.39


def test_a_higher_priority_goes_first(workers: Workers, send: Callable[..., None]) -> None:
    for priority in (1, 5, 9, 5):
        send("write", f"priority {priority}", broker_priority=priority)
    workers.start()
    wait_until(lambda: len(workers.notes()) == 4, "all tasks")
    assert workers.notes() == ["priority 9", "priority 5", "priority 5", "priority 1"]


def test_failed_message_is_retried(workers: Workers, send: Callable[..., None]) -> None:
    workers.start()
    send("flaky", "twice", 1)
    wait_until(lambda: workers.notes() == ["twice", "twice"], "the second attempt")


def test_message_is_dead_lettered_after_too_many_failures(
    workers: Workers, send: Callable[..., None], amqp_server: AmqpServer
) -> None:
    workers.start()
    send("flaky", "always", 99)
    with pika.BlockingConnection(pika.URLParameters(amqp_server.url)) as connection:
        channel = connection.channel()
        letters = f"{workers.queue}.XQ"
        wait_until(lambda: _ready(channel, letters) == 1, "the dead letter")
        frame, properties, body = channel.basic_get(letters, auto_ack=True)
        assert frame is not None
        assert b'"always"' in body
        assert properties.headers["x-death"][0]["reason"] == "rejected"
    assert workers.notes() == ["always"] * 3


def test_message_of_a_killed_worker_goes_to_another_one(
    workers: Workers, send: Callable[..., None]
) -> None:
    killed = workers.start()
    send("endless", "unlucky")
    wait_until(lambda: workers.notes() == ["unlucky"], "the first attempt")
    killed.kill()
    workers.start()
    wait_until(lambda: workers.notes() == ["unlucky", "unlucky"], "the second attempt")


def _ready(channel: Any, queue: str) -> int:
    return int(channel.queue_declare(queue, passive=True).method.message_count)
