"""`transaction=` on `memory://` and test brokers, which send a job after the commit."""

import asyncio
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest

from minibroker import Broker
from minibroker.testing import TestBroker
from minibroker_client import JobClient, aio
from minibroker_client.exceptions import NotSupported

from ...support.installed import require_module
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT
from .urls import job_url  # noqa: F401 -- a fixture

pytestmark = pytest.mark.integration


class Rollback(Exception):
    pass


@pytest.fixture
def engine():
    engine = require_module("sqlalchemy").create_engine("sqlite://")
    yield engine
    engine.dispose()


@pytest.fixture(params=["session", "scoped"])
def session(request, engine):
    orm = require_module("sqlalchemy.orm")
    factory = orm.sessionmaker(engine)
    session = factory() if request.param == "session" else orm.scoped_session(factory)
    yield session
    session.close()


@contextmanager
def rolled_back(block):
    with suppress(Rollback), block:
        yield
        raise Rollback


def bodies(client):
    return [job.body for job in client.jobs("jobs")]


@pytest.mark.parametrize("url", ["memory", "kit"], indirect=True)
def test_session_sends_only_committed_jobs(url, session):
    with JobClient(url) as client:
        for end in (session.rollback, session.close):
            client.send("jobs", "undone", transaction=session)
            end()
        client.send("jobs", 1, transaction=session)
        with rolled_back(session.begin_nested()), session.begin_nested():
            client.send("jobs", "undone", transaction=session)
        with session.begin_nested():
            client.send_many("jobs", [2, 3], transaction=session)
        session.begin_nested()  # the commit releases it
        client.send("jobs", 4, transaction=session)
        assert bodies(client) == []
        client.close()
        session.commit()
        session.commit()
        assert bodies(client) == [1, 2, 3, 4]


def test_failed_commit_sends_nothing(broker, session, engine):
    def fail(_connection):
        raise Rollback

    require_module("sqlalchemy").event.listen(engine, "commit", fail, once=True)
    with JobClient(broker) as client:
        session.connection()
        client.send("jobs", "undone", transaction=session)
        with pytest.raises(Rollback):
            session.commit()
        session.rollback()
        session.commit()
        assert bodies(client) == []


def test_asyncio_session_sends_only_committed_jobs(broker, third_party_server):
    module = require_module("sqlalchemy.ext.asyncio")
    url = shared_server("postgresql").url.replace("postgresql", "postgresql+asyncpg", 1)

    async def application():
        engine = module.create_async_engine(url)
        async with aio.JobClient(broker.url) as client, module.AsyncSession(engine) as session:
            await client.send("jobs", "undone", transaction=session)
            await session.rollback()
            async with session.begin(), session.begin_nested():
                await client.send_many("jobs", [1, 2], transaction=session)
                assert [job async for job in client.jobs("jobs")] == []
            assert [job.body async for job in client.jobs("jobs")] == [1, 2]
        await engine.dispose()

    asyncio.run(application())


DJANGO = """
from django.conf import settings
from django.db import connection, transaction
from minibroker_client import JobClient

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": database})
with JobClient("memory://") as client:
    send = lambda body: client.send("jobs", body, transaction=connection)
    send("autocommit")
    for is_undone in (True, False):
        with transaction.atomic():
            send("outer")
            for is_inner_undone in (True, False):
                with transaction.atomic():
                    send("inner")
                    transaction.set_rollback(is_inner_undone)
            assert client.job_counts("jobs")["ready"] == 1
            transaction.set_rollback(is_undone)
    print(*(job.body for job in client.jobs("jobs")))
"""


def test_django_sends_only_committed_jobs():
    require_module("django")
    output = subprocess.check_output([sys.executable, "-c", DJANGO], text=True, timeout=TIMEOUT)
    assert output.split() == ["autocommit", "outer", "inner"]


def test_session_without_a_default_bind_is_rejected_as_on_postgresql(broker):
    raises = pytest.raises(require_module("sqlalchemy.exc").UnboundExecutionError)
    with JobClient(broker) as client, require_module("sqlalchemy.orm").Session() as session, raises:
        client.send("jobs", 1, transaction=session)


def test_connection_without_a_commit_hook_is_rejected(broker, engine):
    raises = pytest.raises(NotSupported, match="do not report their commit")
    with JobClient(broker) as client, engine.begin() as connection, raises:
        client.send("jobs", 1, transaction=connection)


@pytest.mark.parametrize(
    ("kind", "has_data", "is_served", "is_accepted"),
    [
        (Broker, False, False, True),
        (Broker, False, True, False),
        (Broker, True, False, False),
        (TestBroker, True, False, True),
        (TestBroker, True, True, True),
    ],
)
def test_only_a_broker_whose_jobs_need_not_survive_a_crash_imitates_transactions(
    engine, tmp_path, kind, has_data, is_served, is_accepted
):
    session = require_module("sqlalchemy.orm").Session(engine)
    with kind(data=tmp_path if has_data else None) as broker, session:
        url = broker.listen("127.0.0.1").url if is_served else broker
        with JobClient(url) as client:
            with suppress(NotSupported), session.begin():
                client.send("jobs", 1, transaction=session)
            assert bodies(client) == ([1] if is_accepted else [])
