"""Poolers, restricted roles, restores, notifications and the number of connections."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from minibroker_client import JobClient, Queue, Worker
from minibroker_client.backends.postgresql import listener, readiness
from minibroker_client.backends.postgresql.database import Database
from minibroker_client.exceptions import MiniBrokerClientError, RecoverableConnectionError
from minibroker_client.remote.driver import DriverError

from ....docs.manual import example
from ....support.installed import require_module
from ....support.servers.postgresql import PgBouncer, postgres_program
from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, lease, outgoing, put
from .admin import erase, run


def start_worker(stack, url, **options):
    """Start a worker that answers calls, and return the queue of the bodies that it receives."""
    received, worker = SimpleQueue(), Worker(url, concurrency=4, transport_options=options)

    @worker.handler("jobs")
    def handle(body):
        received.put(body)
        return body

    stack.enter_context(worker)
    return received


def check_job_calls(client):
    client.send_many("mail", ["a", "b"], delay=4096, message_id=str)
    client.send_many("mail.dead", ["c", "d"], message_id=str)
    assert client.cancel("mail", "b")
    assert client.retry("mail", "c")
    assert client.discard("mail", "d")
    assert [job.state for job in client.jobs("mail")] == ["delayed", "ready"]
    assert (client.job("mail", "c").body, client.purge("mail")) == ("c", 2)
    assert not any(client.job_counts("mail").values())


@pytest.mark.integration
def test_everything_works_behind_pgbouncer_in_transaction_mode(server, schema, stack, tmp_path):
    if server.service:
        pytest.skip("PgBouncer has no credentials for a real service")
    pooler = stack.enter_context(
        PgBouncer(tmp_path, server, default_pool_size=2, server_round_robin=1)
    )
    url = f"{pooler.url}?prefix={schema}"
    received, client = start_worker(stack, url), stack.enter_context(JobClient(url))
    sessions = [stack.enter_context(require_module("psycopg").connect(pooler.url)) for _ in "ab"]
    client.send(Queue("jobs", auto_delete=False), "first", transaction=sessions[0])
    # The transactions now hold the whole pool, so a send must not need the client's connection.
    for number in range(10):
        queue = Queue("jobs", auto_delete=False) if number % 3 else "jobs"
        client.send(queue, number, transaction=sessions[number % 2], timeout=1)
    for each in sessions:
        leftovers = "SELECT pg_listening_channels() UNION SELECT name FROM pg_prepared_statements"
        assert each.execute(leftovers).fetchall() == []
        each.commit()
    assert {received.get(timeout=TIMEOUT) for _ in range(11)} == {"first", *range(10)}
    assert [client.call("jobs", number) for number in range(10)] == list(range(10))
    check_job_calls(client)


@pytest.mark.integration
@pytest.mark.parametrize("reserve", [0, 1])
def test_a_first_send_needs_a_free_or_reserve_connection(server, schema, stack, tmp_path, reserve):
    settings = {"default_pool_size": 1, "reserve_pool_size": reserve, "reserve_pool_timeout": 0.1}
    pooler = stack.enter_context(PgBouncer(tmp_path, server, **settings))
    client = stack.enter_context(JobClient(f"{pooler.url}?prefix={schema}"))
    with require_module("psycopg").connect(pooler.url) as connection:
        connection.execute("SELECT 1")
        if reserve:
            assert client.send("jobs", 1, transaction=connection)
        else:
            with pytest.raises(TimeoutError, match="(?s)no job was sent.*whole pool"):
                client.send("jobs", 1, transaction=connection, timeout=0.1)


def describe_tables(address):
    """Return the columns, indexes and settings of an address's tables."""
    found = run(
        address,
        """SELECT relname, reloptions, pg_get_indexdef(oid), array(
            SELECT (column_name, data_type, column_default, is_nullable, collation_name)::text
            FROM information_schema.columns WHERE (table_schema, table_name) = (%s, relname)
            ORDER BY ordinal_position)
        FROM pg_class WHERE relnamespace = '{schema}'::regnamespace ORDER BY 1""",
        address.options["prefix"],
    )
    return repr(found)


def test_a_role_without_ddl_rights_works_with_the_manuals_sql(
    server, schema, address, open_driver, connect, stack
):
    open_driver()
    expected = describe_tables(address)
    run(address, f"DROP SCHEMA {schema} CASCADE; CREATE ROLE {schema} LOGIN PASSWORD 'secret'")
    plain_url = re.sub("//.*@", f"//{schema}:secret@", server.url)
    url = f"{plain_url}?prefix={schema}"
    for create, cause in (False, "create=False"), (True, "permission denied"):
        with pytest.raises(MiniBrokerClientError, match=f"{cause}.*postgresql.md"):
            connect(url, create=create)
    script = example("docs/backends/postgresql.md", "CREATE SCHEMA")
    run(address, re.sub("minibroker|application", schema, script))
    assert describe_tables(address) == expected
    received = start_worker(stack, url, create=False)
    with JobClient(f"{url}&create=false") as client:
        with require_module("psycopg").connect(plain_url) as connection:
            client.send("jobs", "sent", transaction=connection)
        assert received.get(timeout=TIMEOUT) == "sent"
        assert client.call("jobs", "called") == "called"
        check_job_calls(client)


@pytest.fixture
def start_restore(server, schema, address):
    """Return a function that dumps the schema, drops it, and returns a function to restore it."""

    def call(program, *options, given=None):
        command = [postgres_program(program), "--dbname", server.url, *options]
        return subprocess.run(command, input=given, check=True, stdout=subprocess.PIPE).stdout

    def start():
        dump = call("pg_dump", "--format=custom", "--schema", schema)
        erase(address)
        return lambda section: call("pg_restore", "--section", section, given=dump)

    return start


@pytest.mark.integration
def test_a_new_client_writes_nothing_during_a_restore(server, url, connect, start_restore, stack):
    connect().SimpleQueue("jobs").put("dumped")
    restore = start_restore()
    for section in "pre-data", "data":
        restore(section)
        with pytest.raises(RecoverableConnectionError, match="no primary key.*restore"):
            connect(create=False)
        with (
            JobClient(f"{url}&create=false") as client,
            server.connect(autocommit=False) as connection,
            pytest.raises(TimeoutError),
        ):
            client.send("jobs", "early", transaction=connection, timeout=0.1)
    restore("post-data")
    jobs = connect(create=False).SimpleQueue("jobs")
    assert (jobs.get_nowait().payload, jobs.qsize()) == ("dumped", 0)


@pytest.mark.integration
@pytest.mark.parametrize("write", ["put", "declare", "transaction"])
@pytest.mark.parametrize("moment", ["pre-data", "data"])
def test_an_open_connection_writes_nothing_during_a_restore(
    driver, open_driver, server, url, address, start_restore, stack, write, moment
):
    client = stack.enter_context(JobClient(f"{url}&create=false"))
    connection, survivor = stack.enter_context(server.connect()), open_driver(create=False)
    call = {
        "put": lambda: put(survivor, b"job"),
        "declare": lambda: survivor.topology.add("key", ""),
        "transaction": lambda: client.send("jobs", 1, transaction=connection, timeout=0.1),
    }[write]
    count = "SELECT count(*) FROM (SELECT FROM {schema}.messages UNION ALL "
    count += "SELECT FROM {schema}.topology) AS found"
    put(survivor, b"dumped")
    client.send("jobs", 0, transaction=connection)
    dumped, restore = run(address, count), start_restore()
    for section in "pre-data", "data", "post-data":
        restore(section)
        if section == moment:
            with pytest.raises((DriverError, TimeoutError)):
                call()
    assert run(address, count) == dumped
    client.send("jobs", 2, transaction=connection)
    assert run(address, count) == [(dumped[0][0] + 1,)]


@pytest.mark.integration
def test_a_worker_resumes_after_a_restore(url, connect, start_restore, stack, caplog):
    connect().SimpleQueue("jobs").queue.declare()
    received = start_worker(stack, url, create=False)
    restore = start_restore()
    restore("pre-data")
    wait_until(lambda: "no primary key" in caplog.text, lambda: caplog.text)
    restore("data")
    restore("post-data")
    connect().SimpleQueue("jobs").put("later")
    assert received.get(timeout=TIMEOUT) == "later"


@pytest.mark.parametrize("table", ["clients", "messages", "state", "topology"])
def test_each_table_needs_a_key_only_with_create_false(driver, open_driver, address, table):
    run(address, f"ALTER TABLE {{schema}}.{table} DROP CONSTRAINT {table}_pkey")
    with pytest.raises(DriverError, match=rf"no primary key \({table}\)"):
        open_driver(create=False)
    open_driver()
    column = {"state": "format", "topology": "digest"}.get(table, "id")
    run(address, f"CREATE UNIQUE INDEX ON {{schema}}.{table} ({column})")
    open_driver(create=False)


def test_truncated_tables_recover_with_create_false(driver, address, connect):
    run(address, "TRUNCATE {schema}.state, {schema}.topology, {schema}.clients, {schema}.messages")
    jobs = connect(create=False).SimpleQueue("jobs")
    jobs.put("job")
    assert jobs.get_nowait().payload == "job"


def test_checking_the_keys_needs_no_round_trip(driver, open_driver, monkeypatch):
    sent, execute = [], Database._execute
    monkeypatch.setattr(Database, "_execute", lambda *call: sent.append(call) or execute(*call))
    open_driver(create=False)
    assert len(sent) == 3


def test_no_client_waits_for_an_open_transaction(server, url, connect, stack):
    with JobClient(url) as client, server.connect(autocommit=False) as connection:
        client.send("jobs", "uncommitted", transaction=connection)
        impatient = f"{url}&options=-c%20lock_timeout%3D1s"
        received = start_worker(stack, impatient)
        connect(impatient).SimpleQueue("jobs").put("other")
        connect(impatient).SimpleQueue("jobs2").queue.delete()
        assert received.get(timeout=TIMEOUT) == "other"
    assert received.get(timeout=TIMEOUT) == "uncommitted"


@pytest.mark.parametrize(("notify", "per_consumer"), [(None, 2), (False, 1)])
def test_the_number_of_connections_is_as_documented(
    url, schema, address, stack, notify, per_consumer
):
    def count():
        named = "SELECT count(*) FROM pg_stat_activity WHERE application_name = %s"
        return run(address, named, schema)[0][0]

    url += f"&application_name={schema}"
    client = stack.enter_context(JobClient(url, transport_options={"notify": notify}))
    client.send_many("jobs", range(20))
    assert count() == 1
    start_worker(stack, url, notify=notify)
    client.call("jobs", 1)
    wait_until(lambda: count() == 1 + 2 * per_consumer, count)
    stack.close()
    wait_until(lambda: count() == 0)


@pytest.fixture
def without_polling(monkeypatch):
    monkeypatch.setattr(readiness, "MAX_POLL_INTERVAL", 10 * TIMEOUT)


def start_listening(driver):
    driver.lease([("q", 1)], 0.001)
    wait_until(lambda: driver._readiness.is_listening)
    assert driver.lease([("q", 1)], 0.001) == []


@pytest.mark.parametrize("event", ["put", "delayed put", "requeue", "expired lease", "transaction"])
def test_a_waiting_consumer_wakes_without_polling(without_polling, open_driver, server, url, event):
    waiting, other = open_driver(), open_driver(lease=0.2 if event == "expired lease" else 60)
    if event in {"requeue", "expired lease"}:
        put(other, b"job")
        held = lease(other)
    if event != "expired lease":
        start_listening(waiting)
    with ThreadPoolExecutor(1) as pool:
        leased = pool.submit(waiting.lease, [("q", 1)], TIMEOUT)
        if event == "requeue":
            other.nack(held)
        elif event == "transaction":
            with JobClient(url) as client, server.connect(autocommit=False) as connection:
                client.send("q", b"job", transaction=connection)
        elif event != "expired lease":
            other.put([outgoing(b"job", delay=100 if event == "delayed put" else 0)])
        assert bodies(leased.result(TIMEOUT / 2)) == [b"job"]


def test_a_consumer_polls_while_its_listener_is_gone_and_listens_again(
    without_polling, pair, address, schema, monkeypatch
):
    waiting, other = pair
    changes, on_listening = SimpleQueue(), waiting._readiness.on_listening
    start_listening(waiting)
    monkeypatch.setattr(listener, "RETRY_INTERVAL", 0)
    monkeypatch.setattr(
        waiting._readiness, "on_listening", lambda now: (on_listening(now), changes.put(now))
    )
    terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query = %s"
    run(address, terminate, f'LISTEN "{schema}"')
    put(other, b"job")
    assert bodies(waiting.lease([("q", 1)], TIMEOUT)) == [b"job"]
    assert [changes.get(timeout=TIMEOUT) for _ in range(2)] == [False, True]


def test_a_job_without_a_notification_is_found_by_polling(open_driver, monkeypatch):
    monkeypatch.setattr(readiness, "MAX_POLL_INTERVAL", 0.05)
    waiting = open_driver()
    start_listening(waiting)
    put(open_driver(notify=False), b"job")
    assert bodies(waiting.lease([("q", 1)], TIMEOUT)) == [b"job"]
