"""The worker follows a driver's features and interfaces, whatever the URL scheme is."""

from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest

from minibroker.jobs.requests import JobRequest
from minibroker_client import aio
from minibroker_client.backends import redis
from minibroker_client.exceptions import NotSupported, PreconditionFailed
from minibroker_client.remote import RemoteTransport
from minibroker_client.remote.driver import BackendFull
from minibroker_client.workers.common import NoRoomForQueue
from minibroker_client.workers.dialects import dialect_for
from minibroker_client.workers.sessions.pool import ChannelPool

from .fake import FEATURES, FakeBackend, FakeDriver

pytestmark = pytest.mark.asyncio


@pytest.fixture
def driver(monkeypatch):
    """Return the driver that `redis://` connects to."""
    driver = FakeDriver(FakeBackend())
    monkeypatch.setattr(redis, "transport", RemoteTransport(lambda _: driver, FEATURES))
    return driver


@asynccontextmanager
async def session():
    async with aio.connect("redis://") as connection:
        pool = ChannelPool(connection)
        await pool.declare("q")
        yield pool, dialect_for(pool, pool.shell, pool.urls)


@pytest.mark.parametrize("reports", [False, True])
async def test_a_sender_checks_its_queue_unless_put_reports_a_deletion(driver, reports):
    driver.features = replace(FEATURES, reports_deleted_queues=reports)
    async with session() as (pool, dialect):
        driver.calls.clear()
        send, declare = partial(pool.send, "q", "job"), partial(pool.declare, "q")
        await dialect.publish_or_declare("q", send, declare)
        assert [name for name, *_ in driver.calls] == (["put"] if reports else ["version", "put"])


@pytest.mark.parametrize(
    ("has_policy", "queue", "limit"), [(False, "q", None), (True, "q", 0), (True, "q.fifo", None)]
)
async def test_a_redrive_policy_is_allowed_for(driver, has_policy, queue, limit):
    driver.features = replace(FEATURES, redrive_policy=has_policy)
    async with session() as (_, dialect):
        assert dialect.lowest_delivery_limit(queue, {}) == limit


async def test_job_requests_require_a_method_of_the_driver(driver):
    async with session() as (_, dialect):
        with pytest.raises(NotSupported, match="redis:// cannot list or cancel jobs"):
            dialect.job_requests()
        driver.run_job_request = lambda _, request: request.message_id
        assert await dialect.job_requests().perform(JobRequest("cancel", "q", "id")) == "id"


async def test_only_a_full_backend_has_no_room_for_a_queue(driver):
    def reject():
        raise BackendFull("the bucket is full")

    async with session() as (pool, dialect):
        driver.before["add"] = reject
        with pytest.raises(NoRoomForQueue, match="the bucket is full"):
            await dialect.declare_if_room("new", partial(pool.declare, "new"))
        conflicting = partial(pool.declare, "q", arguments={"x-message-ttl": 1})
        with pytest.raises(PreconditionFailed, match="inequivalent"):
            await dialect.declare_if_room("q", conflicting)
        assert pool.connection.connected
