"""Unique jobs, results and the index of IDs in the `messages` table."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from threading import Event
from types import SimpleNamespace

import pytest

from minibroker_client import JobClient, Worker
from minibroker_client.backends.postgresql import job_statements
from minibroker_client.backends.postgresql import schema as schema_module
from minibroker_client.exceptions import NotSupported

from ....support.installed import require_module
from ....support.waiting import TIMEOUT, wait_until
from .admin import run


@pytest.fixture
def client(url):
    with JobClient(url) as client:
        client.send("jobs", "first", message_id="a")
        yield client


@pytest.fixture
def application(server):
    with require_module("psycopg").connect(server.url) as connection:
        yield connection


@pytest.fixture
def waits(monkeypatch):
    """Return a queue with an item for each time that a client has found an ID locked."""
    found = SimpleQueue()

    async def sleep(seconds):
        found.put(seconds)
        await asyncio.sleep(0.005)

    monkeypatch.setattr(
        "minibroker_client.workers.waits.asyncio",
        SimpleNamespace(**vars(asyncio) | {"sleep": sleep}),
    )
    return found


def bodies(client):
    return [job.body for job in client.jobs("jobs")]


def row_count(address):
    return run(address, "SELECT count(*) FROM {schema}.messages")[0][0]


@pytest.mark.parametrize("unique", ["waiting", "unfinished"])
@pytest.mark.parametrize(("end", "winner"), [("commit", "inside"), ("rollback", "outside")])
def test_sender_waits_for_an_open_transaction_with_the_same_id(
    client, application, address, waits, unique, end, winner
):
    client.send("jobs", "inside", message_id="b", unique=unique, transaction=application)
    client.send("jobs", "other", message_id="c", unique=unique)
    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(client.send, "jobs", "outside", message_id="b", unique=unique)
        waits.get(timeout=TIMEOUT)
        client.send("others", "is not held up", transaction=application)
        getattr(application, end)()
        sending.result(TIMEOUT)
    assert sorted(bodies(client)) == sorted(["first", "other", winner])
    assert row_count(address) == 3 + (end == "commit"), "no lock is left"


def test_waiting_duplicate_starts_only_after_the_commit(client, application, connect):
    client.send("jobs", "no", message_id="a", unique="waiting", transaction=application)
    channel = connect().default_channel
    assert channel.get("jobs") is None, "the job would miss the transaction's changes"
    application.commit()
    assert channel.get("jobs").payload == "first"


def test_cancel_waits_for_a_transaction_without_holding_up_other_calls(client, application, waits):
    client.send("jobs", "no", message_id="a", unique="waiting", transaction=application)
    with ThreadPoolExecutor(1) as pool:
        cancelling = pool.submit(client.cancel, "jobs", "a")
        waits.get(timeout=TIMEOUT)
        assert bodies(client) == ["first"]
        application.commit()
        assert cancelling.result(TIMEOUT)


def test_worker_does_not_wait_for_a_transaction_that_replaces_a_result(client, application, url):
    worker, may_finish = Worker(url), Event()
    worker.handler("jobs", keep=3600)(lambda it: (it == "first" or may_finish.wait(TIMEOUT)) and it)
    with worker:
        wait_until(lambda: client.job("jobs", "a").state == "done")
        client.send("jobs", "second", message_id="a")
        wait_until(lambda: client.job("jobs", "a").state == "running")
        client.send("jobs", "third", message_id="a", unique="waiting", transaction=application)
        may_finish.set()
        wait_until(lambda: client.job("jobs", "a").state == "done")
        application.rollback()
        assert client.job("jobs", "a").result == "second"


def test_transaction_with_an_old_snapshot_is_refused(client, application):
    application.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    with pytest.raises(NotSupported, match="READ COMMITTED"):
        client.send("jobs", "no", message_id="b", unique="waiting", transaction=application)
    client.send("jobs", "plain", transaction=application)
    application.commit()
    assert bodies(client) == ["first", "plain"]


def test_unique_job_in_autocommit_mode_is_stored_at_once(client, application):
    application.autocommit = True
    client.send_many("jobs", [*"ab"], message_id=str, unique="waiting", transaction=application)
    assert bodies(client) == ["first", "b"]


@pytest.mark.full
def test_transaction_can_have_more_unique_jobs_than_the_server_has_locks(client, application):
    options = {"message_id": str, "unique": "waiting", "transaction": application}
    client.send_many("jobs", range(30_000), **options)
    application.commit()
    assert client.job_counts("jobs")["ready"] == 30_001


def test_worker_deletes_expired_results(client, url, address):
    worker = Worker(url)
    worker.handler("jobs", keep=0.05)(str)
    with worker:
        wait_until(lambda: client.job("jobs", "a") is None)
    assert (client.job_counts("jobs")["done"], row_count(address)) == (0, 1)
    with worker:
        assert row_count(address) == 0


@pytest.mark.parametrize(
    ("fields", "message_id"),
    [
        ('{"message_id":"b"}', "b"),
        ('{"message_id": 7}', "7"),
        ('{"message_id": "é"}', "é"),
        ('{"headers": {"message_id": "x"}, "message_id": "b"}', "b"),
    ],
)
def test_row_of_another_program_is_found_by_its_id(client, address, fields, message_id):
    insert = "INSERT INTO {schema}.messages (queue, fields, body) VALUES ('jobs', %s, '')"
    run(address, insert, fields)
    assert client.cancel("jobs", message_id)


def test_search_reads_only_the_rows_with_the_id(client, application, address, schema):
    client.send_many("jobs", range(2000))
    statement = job_statements.search(["ready"], "a").replace("{schema}", schema)
    statement = job_statements.with_placeholders(statement, "%({})s".format)
    values = job_statements.queue_values("jobs") | job_statements.id_values("a")
    plan = application.execute(f"EXPLAIN {statement}", values).fetchall()
    assert "by_id" in str(plan)


def has_index(address, schema):
    return run(address, f"SELECT to_regclass('{schema}.by_id') IS NOT NULL")[0][0]


def test_missing_index_is_added_once_no_transaction_is_in_the_way(
    client, application, address, schema, monkeypatch, caplog
):
    monkeypatch.setattr(schema_module, "INDEX_RETRY_INTERVAL", 0)
    run(address, "DROP INDEX {schema}.by_id")
    client.send("jobs", "inside", transaction=application)
    assert (client.job("jobs", "a").body, has_index(address, schema)) == ("first", False)
    application.commit()
    assert (client.job("jobs", "a").body, has_index(address, schema)) == ("first", True)
    assert not caplog.records


def test_client_that_may_not_add_the_index_logs_the_statement(
    client, application, url, address, schema, caplog
):
    run(address, "DROP INDEX {schema}.by_id")
    with JobClient(f"{url}&create=false") as restricted:
        restricted.send("jobs", "no", message_id="a", unique="waiting")
    (record,) = caplog.records
    application.autocommit = True
    application.execute(record.getMessage().partition("run: ")[2])
    assert (bodies(client), has_index(address, schema)) == (["first"], True)
