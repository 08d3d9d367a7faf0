"""An interrupt while a data directory opens or closes leaves it neither locked nor changed."""

import asyncio
import shutil
import signal
import threading
from functools import partial

import pytest

from minibroker import Broker
from minibroker.common import interrupts
from minibroker.storage.commit import committer, durability
from minibroker_client import Connection, aio
from minibroker_client.local.file import directories
from minibroker_client.local.memory import brokers

from .brokers import contents, fill
from .sweep import ERRORS, handling, sweep
from .test_async_calls import run_like_asyncio


def open_broker(run, path):
    opened = [None]

    def call():
        opened[0] = Broker(data=path)

    run(call)
    if opened[0] is not None:
        opened[0].close()


def close_broker(run, path):
    broker = Broker(data=path)
    broker.connect().channel().get("a")
    run(broker.close)
    broker.close()


def connect(run, path):
    with Connection(path.as_uri()) as connection:
        run(connection.connect)
        assert connection.channel().get("a").payload == 0


def connect_in_memory(run, path):
    with Connection("memory://interrupted") as connection:
        run(lambda: connection.default_channel)
        connection.default_channel.declare_queue("a")


def close_connection(run, path):
    connection = Connection(path.as_uri())
    connection.channel().get("a")
    run(connection.close)
    connection.close()


def connect_async(run, path):
    async def use():
        connection = await aio.connect(path.as_uri())
        opened.append(connection)

    opened = []
    with asyncio.Runner() as runner:
        run(partial(run_like_asyncio, runner.get_loop(), use))
        for each in opened:
            runner.run(each.close())


def close_async(run, path):
    with asyncio.Runner() as runner:
        wait = partial(run_like_asyncio, runner.get_loop())
        connection = wait(partial(aio.connect, path.as_uri()))
        run(partial(wait, connection.close))
        wait(connection.close)


BLOCKING = [open_broker, close_broker, connect, connect_in_memory, close_connection]


@pytest.mark.parametrize("program", [*BLOCKING, connect_async, close_async])
def test_directory_opens_again_with_its_messages(program, tmp_path, limit):
    with Broker(data=tmp_path / "original") as broker:
        fill(broker, 3)

    def trial(run):
        path, threads = tmp_path / "queues", set(threading.enumerate())
        shutil.rmtree(path, ignore_errors=True)
        shutil.copytree(tmp_path / "original", path)
        program(run, path)
        assert set(threading.enumerate()) <= threads
        assert str(path.resolve()) not in directories.names()
        assert "interrupted" not in brokers.names()
        with Broker(data=path) as broker:
            return contents(broker)

    options = {} if program in BLOCKING else {"errors": [KeyboardInterrupt]}
    sweep(trial, limit, within="minibroker", **options)


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize(
    ("program", "owner", "step"),
    [
        (open_broker, durability, "restore"),
        (connect, durability, "restore"),
        (close_broker, committer.Committer, "stop"),
        (close_broker, durability.Durability, "_write_final_state"),
    ],
)
def test_step_that_outlasts_the_delay_can_be_interrupted(
    program, owner, step, error, tmp_path, monkeypatch
):
    def interrupt(*_):
        raise error

    def run(call):
        with monkeypatch.context() as patch, handling(interrupt), pytest.raises(error):  # noqa: PT012 -- patched only during the call
            patch.setattr(interrupts, "MAX_DELAY", 0)
            patch.setattr(owner, step, lambda *_: signal.raise_signal(signal.SIGINT))
            call()

    with Broker(data=tmp_path) as broker:
        fill(broker, 3)
    program(run, tmp_path)
    with Broker(data=tmp_path) as broker:
        assert contents(broker) == {"a": [b"0", b"1", b"2"], "b": []}
