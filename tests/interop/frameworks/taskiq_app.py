"""The tasks that `test_taskiq` calls by name. Its workers import this module."""

from __future__ import annotations

import asyncio
import logging
import os
from pathlib import Path

from taskiq import SimpleRetryMiddleware
from taskiq_aio_pika import AioPikaBroker, Exchange, Queue, QueueType


def create_broker(url: str, name: str) -> AioPikaBroker:
    """Create a broker with its own exchange and queues. Delays use quorum queues."""
    return AioPikaBroker(
        url,
        qos=1,
        exchange=Exchange(name=f"{name}.x"),
        task_queues=[Queue(name=name, type=QueueType.CLASSIC, max_priority=10)],
        delay_queue=Queue(name=f"{name}.delay"),
        dead_letter_queue=Queue(name=f"{name}.dead"),
    ).with_middlewares(SimpleRetryMiddleware(default_retry_count=3))


# A worker process comes from the fork server, so it does not inherit taskiq's logging setup.
logging.basicConfig(level=logging.INFO)
broker = create_broker(os.environ["BROKER_URL"], os.environ["QUEUE"])


def note(text: str) -> int:
    """Append a line to the notes file and return how often it occurs there."""
    path = Path(os.environ["NOTES"])
    with path.open("a", encoding="utf-8") as notes:
        notes.write(f"{text}\n")
    return path.read_text(encoding="utf-8").splitlines().count(text)


@broker.task(task_name="write")
async def write(text: str) -> None:
    note(text)


@broker.task(task_name="flaky", retry_on_error=True)
async def flaky(text: str, failures: int) -> None:
    if note(text) <= failures:
        raise RuntimeError("not yet")


@broker.task(task_name="endless")
async def endless(text: str) -> None:
    """Hang on the first attempt."""
    if note(text) == 1:
        await asyncio.sleep(600)
