"""Time limits, generators and the memory of failed attempts, in the worker's own process."""

import asyncio
import gc
import sys
import threading
import weakref
from contextlib import contextmanager, nullcontext, suppress

import pytest

from minibroker_client import RemoteError, Worker
from minibroker_client.workers.execution import local
from minibroker_client.workers.stopping import deadlines

from ...support.waiting import TIMEOUT, wait_until
from .flavours import publish


def test_timeout_of_a_thread_is_a_failed_attempt(broker, serve, rpc, gate):
    serve(gate, timeout=0.01, retries=1, backoff=0)
    with pytest.raises(RemoteError, match="TimeLimitExceeded.*within 0.01 s"):
        rpc.call("jobs", 1)
    assert broker.messages("jobs.dead")[0].headers["x-attempts"] == 2


@pytest.mark.parametrize("swallowed", [0, 1, 2])
def test_coroutine_cannot_swallow_its_timeout(serve, rpc, swallowed, monkeypatch):
    monkeypatch.setattr(local, "CANCEL_GRACE", 0.01)

    async def stuck(_):
        for _ in range(swallowed):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(TIMEOUT)
        if not swallowed:
            await asyncio.sleep(TIMEOUT)

    serve(stuck, timeout=0.01)
    with pytest.raises(RemoteError, match="TimeLimitExceeded"):
        rpc.call("jobs", 1)


def test_handler_within_its_timeout_returns_and_raises_as_usual(serve, rpc):
    serve(lambda body: asyncio.sleep(0, body) if body else sys.exit(), timeout=TIMEOUT)
    with pytest.raises(RemoteError, match="SystemExit"):
        rpc.call("jobs", 0)
    assert rpc.call("jobs", 1) == 1


@pytest.mark.parametrize("flavour", ["blocking"], indirect=True)
@pytest.mark.parametrize("is_own_delay", [False, True])
def test_only_the_coroutine_that_is_late_exceeds_its_timeout(serve, rpc, is_own_delay):
    async def handle(body):
        loop = asyncio.get_running_loop()
        real_time = loop.time

        def block_the_loop():
            loop.time = lambda: real_time() + 2 * TIMEOUT

        block_the_loop() if is_own_delay else loop.call_soon(block_the_loop)
        return body

    serve(handle, timeout=TIMEOUT)
    with pytest.raises(RemoteError, match="TimeLimit") if is_own_delay else nullcontext():
        assert rpc.call("jobs", 1, timeout=None) == 1


def test_too_many_abandoned_threads_pause_the_worker(broker, serve, gate, monkeypatch):
    monkeypatch.setattr(local, "MIN_ABANDONED_LIMIT", 2)
    worker = serve(gate, timeout=0.01)
    publish(broker, 1, 2, 3, expiration=TIMEOUT)
    wait_until(lambda: len(broker.messages("jobs.dead")) == 2)
    gate.wait_for(2)
    assert not worker.healthy
    assert len(gate.received) == 2
    gate.open()
    gate.wait_for(3)
    wait_until(lambda: worker.healthy)


def generator(body):
    yield body


async def async_generator(body):
    yield body


async def returns_generator(body):
    return generator(body)


@pytest.mark.parametrize("function", [generator, async_generator])
def test_generator_function_is_rejected(function):
    with pytest.raises(TypeError, match="remove `yield`"):
        Worker("memory://").handler("jobs")(function)


def test_hidden_generator_is_dead_lettered(broker, serve):
    hidden = [generator, async_generator, returns_generator, contextmanager(generator)]
    serve(lambda index: hidden[index](index), retries=1)
    publish(broker, *range(len(hidden)))
    broker.settle()
    broker.assert_queue("jobs.dead", ready=len(hidden))


@pytest.mark.parametrize("timeout", [None, TIMEOUT])
def test_failed_attempt_frees_its_locals_without_the_collector(serve, rpc, timeout, request):
    alive = weakref.WeakSet()

    def infer(_):
        alive.add(tensor := threading.Event())
        raise ValueError(id(tensor))

    request.addfinalizer(gc.enable)
    gc.disable()
    serve(infer, timeout=timeout, retries=1, backoff=0)
    with pytest.raises(RemoteError):
        rpc.call("jobs", 1)
    wait_until(lambda: not alive)


@pytest.mark.integration
@pytest.mark.parametrize("flavour", ["blocking"], indirect=True)
@pytest.mark.parametrize("blocks_loop", [False, True])
def test_stop_does_not_wait_for_a_stuck_coroutine(broker, serve, gate, blocks_loop, monkeypatch):
    monkeypatch.setattr(deadlines, "GRACE", 0)
    monkeypatch.setattr(deadlines, "CLEANUP_GRACE", 0)

    async def stuck(body):
        return gate(body) if blocks_loop else await asyncio.to_thread(gate, body)

    worker = serve(stuck)
    publish(broker, 1)
    gate.wait_for(1)
    worker.stop(0)
    assert worker._thread.is_alive()
    gate.open()
    worker._thread.join(TIMEOUT)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"timeout": 0}, "timeout must"),
        ({"timeout": "5"}, "timeout must"),
        ({"concurrency": 0}, "concurrency must"),
        ({"concurrency": 2}, "exceeds the worker's"),
        ({"max_crashes": 0}, "max_crashes must"),
    ],
)
def test_invalid_handler_option_is_explained(options, text):
    with pytest.raises(ValueError, match=text):
        Worker("memory://").handler("jobs", **options)
