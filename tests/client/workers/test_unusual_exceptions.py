"""No exception of the application halts a worker that still reports `healthy`."""

import asyncio
import signal
import sys
from contextlib import closing

import pytest

from minibroker import Broker
from minibroker_client import JobClient, Worker, aio, serialization
from minibroker_client.exceptions import RemoteError
from minibroker_client.workers.execution.processes import ProcessExecutor
from minibroker_client.workers.worker import runner

from ...support.waiting import TIMEOUT, wait_until
from .flavours import publish, take_all


class Custom(BaseException):
    pass


class Unprintable(Exception):
    def __str__(self):
        raise SystemExit


class Record(Exception):
    """An exception that `traceback` cannot format, because it looks up `__notes__`."""

    def __getattr__(self, name):
        raise KeyError(name)


class Group(BaseExceptionGroup):
    def __new__(cls):
        return super().__new__(cls, "several", [KeyboardInterrupt(), GeneratorExit()])


KINDS = {
    each.__name__: each
    for each in (
        GeneratorExit, SystemExit, KeyboardInterrupt, asyncio.CancelledError, StopIteration,
        StopAsyncIteration, Group, Custom, Unprintable, Record,
    )
}  # fmt: skip


def plain(name):
    if name in KINDS:
        raise KINDS[name]
    return name


async def coroutine(name):
    await asyncio.sleep(0)
    return plain(name)


async def in_thread(name):
    return await asyncio.to_thread(plain, name)


def hidden_coroutine(name):
    return coroutine(name)


@pytest.fixture(autouse=True)
def _quiet(caplog):
    caplog.set_level("CRITICAL", "minibroker_client.workers")


@pytest.mark.parametrize(
    ("processes", "timeout"),
    [(None, None), (None, TIMEOUT), pytest.param(1, None, marks=pytest.mark.integration)],
)
def test_every_exception_of_a_handler_is_a_failed_attempt(processes, timeout):
    handlers = plain, coroutine, in_thread, hidden_coroutine
    with Broker() as broker, JobClient(broker) as client:
        worker = Worker(broker, processes=processes, stop_timeout=0)
        for each in handlers:
            worker.handler(each.__name__, timeout=timeout)(each)
        with worker:
            for queue in (each.__name__ for each in handlers):
                for name in KINDS:
                    # A coroutine cannot raise `StopIteration`.
                    expected = f"{name}|RuntimeError" if name == "StopIteration" else name
                    with pytest.raises(RemoteError, match=expected):
                        client.call(queue, name, timeout=TIMEOUT)
                assert client.call(queue, "fine", timeout=TIMEOUT) == "fine"
                assert len(take_all(broker, f"{queue}.dead")) == len(KINDS)
            assert worker.healthy


@pytest.fixture
def exiting_serializer():
    serialization.register("exiting", lambda name: plain(name).encode(), bytes.decode, "x/exiting",
                           "binary")  # fmt: skip
    yield
    serialization.unregister("exiting")


@pytest.mark.usefixtures("exiting_serializer")
@pytest.mark.parametrize("name", ["SystemExit", "KeyboardInterrupt", "Custom", "Unprintable"])
def test_exception_while_encoding_a_result_ends_in_a_dead_letter(monkeypatch, name):
    monkeypatch.setattr(runner, "RETRY_INTERVAL", 0)
    with Broker() as broker, JobClient(broker, accept=["exiting", "json"]) as client:
        worker = Worker(broker, accept=["exiting"], stop_timeout=0)
        worker.handler("jobs", max_crashes=1)(str.strip)
        with worker:
            with pytest.raises(RemoteError):
                client.call("jobs", f" {name}", serializer="exiting", timeout=TIMEOUT)
            assert client.call("jobs", "fine", serializer="exiting", timeout=TIMEOUT) == "fine"


@pytest.mark.parametrize("timeout", [None, TIMEOUT])
@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_signal_during_a_coroutine_reaches_the_application(monkeypatch, kind, timeout):
    monkeypatch.setattr(runner, "RETRY_INTERVAL", 0)
    on_signal = signal.default_int_handler if kind is KeyboardInterrupt else lambda *_: sys.exit()
    interrupts, done = [signal.SIGINT], asyncio.Event()
    with Broker() as broker, closing(asyncio.new_event_loop()) as loop:
        worker = aio.Worker(broker)

        @worker.handler("jobs", timeout=timeout)
        async def handle(_):
            if interrupts:
                signal.raise_signal(interrupts.pop())
            done.set()

        loop.run_until_complete(worker.start())
        publish(broker, 7)
        waiting = loop.create_task(asyncio.wait_for(done.wait(), TIMEOUT))
        previous = signal.signal(signal.SIGINT, on_signal)
        try:
            while not waiting.done():  # an application may continue, and the job then runs again
                try:
                    loop.run_until_complete(waiting)
                except kind:
                    interrupts = None
        finally:
            signal.signal(signal.SIGINT, previous)
            loop.run_until_complete(worker.stop())
        assert interrupts is None
        assert waiting.result()


def test_worker_is_not_healthy_while_its_loop_is_not_running():
    async def is_healthy():
        return worker.healthy

    with Broker() as broker, closing(asyncio.new_event_loop()) as loop:
        worker = aio.Worker(broker)
        worker.handler("jobs")(plain)
        loop.run_until_complete(worker.start())
        states = [worker.healthy, loop.run_until_complete(is_healthy())]
        loop.run_until_complete(worker.stop())
    assert states == [False, True]


async def exit_in_a_task(_):
    await asyncio.gather(coroutine("SystemExit"))


async def cancel_all_tasks(_):
    for task in asyncio.all_tasks():
        task.cancel()


async def stop_the_loop(_):
    asyncio.get_running_loop().stop()


@pytest.mark.parametrize("handler", [exit_in_a_task, cancel_all_tasks, stop_the_loop])
def test_worker_whose_loop_ends_reports_that(caplog, handler):
    caplog.set_level("ERROR", "minibroker_client.workers")
    with Broker() as broker:
        worker = Worker(broker)
        worker.handler("jobs")(handler)
        with worker:
            publish(broker, 7)
            wait_until(lambda: not worker.healthy)
        assert not worker.running
    assert "the worker has stopped" in caplog.text


@pytest.mark.integration
def test_worker_that_has_lost_a_process_slot_is_not_healthy(monkeypatch):
    with Broker() as broker:
        worker = Worker(broker, processes=1, max_jobs_per_child=1)
        worker.handler("jobs")(plain)
        with worker:
            monkeypatch.setattr(ProcessExecutor, "_start_child", lambda _: plain("Custom"))
            publish(broker, 7)
            wait_until(lambda: not worker.healthy)
