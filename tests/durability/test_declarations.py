"""A declaration that has returned survives a kill, in every client."""

import asyncio
import os
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager

import pytest

from minibroker import Broker
from minibroker.common.file_urls import file_url
from minibroker.storage.commit import worker
from minibroker_client import Connection, aio, exceptions

from ..support.waiting import TIMEOUT
from .applications import SHORT
from .directories import prepare
from .test_contract import failing_writes

KOMBU_NAMES = {
    "declare_queue": "queue_declare", "declare_exchange": "exchange_declare",
    "bind_queue": "queue_bind", "unbind_queue": "queue_unbind", "purge_queue": "queue_purge",
    "delete_queue": "queue_delete", "delete_exchange": "exchange_delete",
    "bind_exchange": "exchange_bind", "unbind_exchange": "exchange_unbind",
}  # fmt: skip
DURABLE = {"durable": True, "auto_delete": False}
CALLS = [
    ("declare_queue", ("mail",), DURABLE),
    ("declare_exchange", ("events", "direct"), DURABLE),
    ("bind_queue", ("mail", "events", "key"), {}),
    ("unbind_queue", ("mail", "events", "key"), {}),
    ("bind_exchange", ("amq.direct", "events", "key"), {}),
    ("unbind_exchange", ("amq.direct", "events", "key"), {}),
    ("purge_queue", ("jobs",), {}),
    ("delete_exchange", ("events",), {}),
    ("delete_queue", ("mail",), {}),
]


@pytest.fixture
def broker(data, monkeypatch):
    monkeypatch.setattr(worker, "BACKGROUND_DELAY", 3600)
    prepare(data, 2)
    with Broker(data=data, fsync="never") as broker:
        yield broker


@contextmanager
def client(broker, way):
    """Yield a function that calls a channel's method, given its name in the asyncio client."""
    url = broker
    if way.startswith("shared"):
        broker.share()
        url = f"{file_url(broker.directory)}?shared=true"
    elif way == "server":
        url = broker.listen(port=0).url
    if way.endswith("asyncio"):

        async def call(function, *args, **options):
            return await function(*args, **options)

        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            connection = runner.run(call(aio.connect, url))
            channel = runner.run(call(connection.channel))
            yield lambda name, *args, **options: runner.run(
                call(getattr(channel, name), *args, **options)
            )
            runner.run(call(connection.close))
    elif way == "kombu":
        kombu, transport = pytest.importorskip("kombu"), pytest.importorskip("minibroker.kombu")
        with transport.use(broker), kombu.Connection("minibroker://") as connection:
            yield by_kombu_name(connection.channel())
    else:
        with Connection(url) as connection:
            yield by_kombu_name(connection.channel())


def by_kombu_name(channel):
    return lambda name, *args, **options: getattr(channel, KOMBU_NAMES[name])(*args, **options)


def state(broker):
    host = broker.vhosts["/"]
    queues = {name: each.message_count for name, each in host.queues.items()}
    return queues, {name: len(each.bindings) for name, each in host.exchanges.items() if name}


def state_after_a_kill(data):
    copy = data.with_name("copy")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(data, copy, ignore=shutil.ignore_patterns("*lock", "*.sock", "reserve*"))
    with Broker(data=copy, fsync="never") as restarted:
        return state(restarted)


@pytest.mark.parametrize("way", ["file", "asyncio", "kombu", "shared", "server"])
def test_declaration_that_returned_survives_a_kill(broker, data, way):
    with client(broker, way) as call:
        for name, args, options in CALLS:
            before = state(broker)
            call(name, *args, **options)
            assert before != state(broker) == state_after_a_kill(data), name


@pytest.mark.parametrize("way", ["file", "asyncio", "shared", "shared-asyncio"])
def test_declaration_returns_only_when_writes_work_again(broker, data, way):
    with client(broker, way) as call, ThreadPoolExecutor() as pool:
        with failing_writes(os.getpid()):
            declaring = pool.submit(call, "declare_queue", "mail", **DURABLE)
            returned = wait([declaring], SHORT).done
        declaring.result(TIMEOUT)
        assert not returned
        assert "mail" in state_after_a_kill(data)[0]


def test_server_reports_a_declaration_that_it_cannot_write(broker):
    error = pytest.raises(exceptions.InternalError, match="may still take effect")
    with client(broker, "server") as call, failing_writes(os.getpid()), error:
        call("declare_queue", "mail", **DURABLE)


def test_consumer_can_declare_its_existing_queue_while_writes_fail(broker):
    with client(broker, "file") as call, failing_writes(os.getpid()):
        broker.connect().channel().declare_queue("mail", durable=True)
        assert call("declare_queue", "jobs", **DURABLE).message_count == 2


def test_declaring_an_existing_queue_writes_only_a_pending_declaration(broker, data):
    channel = broker.connect().channel()
    with client(broker, "file") as call:
        channel.declare_queue("mail", durable=True)
        call("declare_queue", "mail", **DURABLE)
        channel.purge_queue("jobs")
        call("declare_queue", "mail", **DURABLE)
        assert state_after_a_kill(data)[0] == {"jobs": 2, "mail": 0}
