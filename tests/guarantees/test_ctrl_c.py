"""The column "Ctrl-C" of docs/guarantees.md. `tests/interrupts` tries many more calls."""

import asyncio
import gc
import signal
from contextlib import suppress
from functools import partial

import pytest

from minibroker_client import Connection, JobClient, Queue, Worker, aio

from ..interrupts.sweep import handling, sweep
from ..support.waiting import TIMEOUT, wait_until
from .brokers import receive
from .programs import BODIES, HOLDS_ONE, fill, filled_queue, stalled_bridge

pytestmark = [pytest.mark.integration, pytest.mark.sample("memory", "file", "amqp", "redis")]


@pytest.fixture(autouse=True)
def _default_handler():
    """Restore Python's handler, because a test run in the background ignores SIGINT."""
    with handling(signal.default_int_handler):
        yield


def press_ctrl_c(*_):
    signal.raise_signal(signal.SIGINT)


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # a socket that was just being created
def test_publish_that_is_interrupted_keeps_the_earlier_messages(url):
    def trial(run):
        with (
            suppress(KeyboardInterrupt),
            Connection(url) as connection,
            filled_queue(connection) as queue,
        ):
            run(partial(queue.put, "interrupted"))
            raise KeyboardInterrupt  # `run` has caught the real one
        return receive(url, BODIES) - {"interrupted"}

    sweep(trial, 4, within="minibroker", errors=[KeyboardInterrupt])
    gc.collect()


def test_ack_is_not_sent_for_an_interrupted_callback(url):
    fill(url)
    with (
        pytest.raises(KeyboardInterrupt),
        Connection(url) as connection,
        connection.Consumer(Queue("q"), callbacks=[press_ctrl_c]),
    ):
        connection.drain_events(timeout=TIMEOUT)
    assert receive(url, BODIES) == BODIES


def raise_interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.parametrize("handler", [signal.default_int_handler, raise_interrupt])
@pytest.mark.sample("memory-default_int_handler", "memory-raise_interrupt", "amqp-raise_interrupt")
def test_ack_of_a_process_block_becomes_a_requeue(url, handler):
    """By default, `asyncio.run` cancels its task at the first Ctrl-C, and raises at the second."""

    async def main():
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            async for message in await channel.declare_queue("q", durable=True):
                async with message.process():
                    press_ctrl_c()
                    await asyncio.Event().wait()

    fill(url)
    with pytest.raises(KeyboardInterrupt), handling(handler):
        asyncio.run(main())
    assert receive(url, BODIES) == BODIES


def test_job_that_is_running_finishes_and_the_others_stay_queued(url):
    worker, done = Worker(url), set()

    @worker.handler("q")
    def run(body):
        press_ctrl_c()
        wait_until(lambda: not worker.healthy)
        done.add(body)

    with JobClient(url) as client:
        client.send_many("q", sorted(BODIES))
    worker.run()
    assert len(done) == 1
    assert receive(url, BODIES - done) == BODIES - done


def test_bridge_leaves_unconfirmed_messages_in_its_source(url, other):
    with pytest.raises(KeyboardInterrupt), stalled_bridge(url, other):
        press_ctrl_c()
    unconfirmed = BODIES - receive(other, set(), HOLDS_ONE)
    assert len(unconfirmed) == len(BODIES) - 1
    assert receive(url, unconfirmed) == unconfirmed
