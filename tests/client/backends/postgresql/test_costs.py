"""The work that the server does, counted in statements and pages instead of time."""

import json
import time
from itertools import islice

import pytest

from minibroker_client import JobClient, Queue, Worker
from minibroker_client.backends.postgresql import PostgresDriver, readiness
from minibroker_client.backends.postgresql.database import Database
from minibroker_client.workers.client.control import operations

from ....support.servers.postgresql import PostgresServer
from ....support.waiting import TIMEOUT, wait_until
from ..drivers import driver_factory, lease, outgoing, put
from ..namespaces import address_of

pytestmark = pytest.mark.integration
JIT_ABOVE_COST = 100_000
FILL = """
INSERT INTO {schema}.messages (queue, due, body)
SELECT 'q', now() + $2::interval, 'job' FROM generate_series(1, $1)"""


@pytest.fixture
def statements(monkeypatch):
    """Return the list of all statements that drivers run, each with its parameters."""
    recorded, run = [], Database.run
    monkeypatch.setattr(Database, "run", lambda *call: recorded.append(call[1:]) or run(*call))
    return recorded


def explain(driver, statement, *parameters):
    """Return a statement's estimated cost and the pages that it reads, and undo it."""
    driver.database.run_script("BEGIN")
    [[plan]] = driver.database.run(
        f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statement}", *parameters
    )
    driver.database.run_script("ROLLBACK")
    plan = json.loads(plan)[0]["Plan"]
    return plan["Total Cost"], plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]


@pytest.mark.parametrize("size", [20_000, pytest.param(1_000_000, marks=pytest.mark.full)])
@pytest.mark.parametrize("statistics", ["none", "when empty", "current"])
def test_a_backlog_adds_no_work_whatever_the_statistics(
    driver, statements, monkeypatch, size, statistics
):
    monkeypatch.setattr("minibroker_client.backends.postgresql.database.REPLY_TIMEOUT", 100)
    driver.run("ALTER TABLE {schema}.messages SET (autovacuum_enabled = off)")
    if statistics == "when empty":
        driver.run("VACUUM ANALYZE {schema}.messages")
    for delay in ("1 day", None):
        driver.run(FILL, size, delay)
    if statistics == "current":
        driver.run("ANALYZE {schema}.messages")
    statements.clear()
    put(driver, b"job")
    leased = driver.lease([("q", 1), *((f"idle{number}", 1) for number in range(3))], 0)
    driver.renew(leased)
    driver.nack(leased)
    driver.ack(lease(driver, 3))
    driver.lease_expired("q", 50, 0)
    driver.limit_counts(1)
    assert (driver.size("q"), driver.size("idle0")) == (1, 0)
    for statement, *parameters in list(statements):
        cost, pages = explain(driver, statement, *parameters)
        assert cost < JIT_ABOVE_COST / 2, statement
        assert pages < 100, statement  # the backlog has over 300
    driver.run("DROP SCHEMA {schema} CASCADE")


@pytest.mark.parametrize(
    ("delay", "statistics"), [(None, "none"), (None, "current"), ("1 day", "current")]
)
def test_later_pages_of_jobs_read_only_their_own_rows(
    driver, url, statements, monkeypatch, statistics, delay
):
    monkeypatch.setattr(operations, "MAX_PAGE_SIZE", 400)
    driver.run("ALTER TABLE {schema}.messages SET (autovacuum_enabled = off)")
    driver.run(FILL.replace("now()", "clock_timestamp()"), 50_000, delay)
    if statistics == "current":
        driver.run("ANALYZE {schema}.messages")
    with JobClient(url) as client:
        jobs = client.jobs("q")
        statements.clear()
        next(islice(jobs, 10_000, None))
        cost, pages = explain(driver, *statements[-1])
    assert cost < JIT_ABOVE_COST / 2
    assert pages < 100  # the backlog has over 300


def test_only_the_application_counts_a_backlog(url, connect, statements):
    def counts():
        return sum("(SELECT count(*) FROM" in each and "queue =" in each for each, *_ in statements)

    worker = Worker(url)
    worker.handler("jobs")(str)
    with JobClient(url) as client:
        client.send_many(Queue("jobs"), range(3))
        client.send_many("other", range(3))
        with worker:
            assert client.call("jobs", 1) == "1"
    assert counts() == 0
    assert connect().default_channel.queue_declare("other", passive=True).message_count == 3
    assert counts() == 1


def test_due_messages_are_made_ready_as_fast_as_they_are_leased(
    open_driver, statements, monkeypatch
):
    driver = open_driver(notify=False)  # a starting listener would cause another poll
    monkeypatch.setattr(readiness, "BUSY_POLL_INTERVAL", 1000)
    monkeypatch.setattr(readiness, "MAX_POLL_INTERVAL", 1000)
    driver._readiness.on_listening(True)
    driver.run(FILL, 1200, "-1 day")
    assert [len(driver.lease([("q", 100)], TIMEOUT)) for _ in range(12)] == [100] * 12
    assert sum("released" in each for each, *_ in statements) == 3


@pytest.mark.full
@pytest.mark.parametrize("notify", [True, False])
def test_an_idle_worker_makes_at_most_one_query_a_second(url, statements, notify):
    worker = Worker(url, transport_options={"notify": notify})
    for queue in "abc":
        worker.handler(queue, retries=3)(print)
    with worker:
        time.sleep(11)  # polling slows down for ten seconds
        statements.clear()
        time.sleep(30)
        assert 0 < len(statements) <= 30


@pytest.mark.full
@pytest.mark.parametrize("backlog", [0, 300_000])
def test_the_tables_stop_growing_under_steady_traffic(tmp_path, backlog):
    with (
        PostgresServer(tmp_path, autovacuum_naptime=1) as server,
        driver_factory(address_of(server.url, {}), PostgresDriver) as open_driver,
    ):
        driver, sizes, per_round = open_driver(), [], 6000
        driver.run(FILL, backlog, "1 day")
        row = "FROM pg_stat_user_tables WHERE relid = '{schema}.messages'::regclass"

        def is_vacuumed():
            [(deleted, dead)] = driver.run(f"SELECT n_tup_del, n_dead_tup {row}")
            return deleted >= per_round * len(sizes) and dead <= 10_000

        for _ in range(12):
            for _ in range(per_round // 500):
                driver.put([outgoing(bytes(300))] * 500)
                driver.ack(lease(driver, 500))
            sizes += driver.run(f"SELECT pg_total_relation_size(relid) {row}")[0]
            wait_until(is_vacuumed)  # or the size would depend on the speed of the machine
        # Without vacuuming, each message would add three times its size.
        assert sizes[-1] - sizes[3] < 8 * per_round * 300, sizes
