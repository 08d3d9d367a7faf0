"""A test broker sends the jobs that PostgreSQL stores, or raises `NotSupported`.

Each row is a program, and runs on both. Its `send` steps send the numbers from 1 upwards.
"""

import asyncio
import inspect
import json
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from itertools import count

import pytest

from minibroker_client import JobClient, aio
from minibroker_client.exceptions import NotSupported

from ...support.installed import require_module
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT
from .urls import job_url  # noqa: F401 -- a fixture

JOINED, BYPASSED, MANUAL = "create_savepoint", r"session\.commit\(\)", "atomic"
"""The remedies that the errors name."""

# The program, the jobs that PostgreSQL stores, and the test broker's error if it has one.
SQLALCHEMY = [
    ("engine send commit commit", [1], None),
    ("engine send rollback send close send commit", [3], None),
    ("engine send close_client commit", [1], None),
    ("engine send savepoint send release savepoint send undo send commit", [1, 2, 4], None),
    ("engine savepoint send savepoint send commit", [1, 2], None),
    ("engine savepoint savepoint send release undo commit", [], None),
    ("engine savepoint send release rollback commit", [], None),
    ("engine send_in_flush commit", [1], None),
    ("engine send_before_commit commit", [1], None),
    ("engine failing_hook send commit", [1], None),
    ("engine failing_class_hook send commit", [1], None),
    ("engine send connection.commit close", [1], BYPASSED),
    ("engine send raw_commit close", [1], BYPASSED),
    ("engine savepoint send connection.commit", [1], BYPASSED),
    ("engine connection.commit send connection.commit", [1], JOINED),
    ("engine send connection.rollback close", [], None),
    ("engine connection.savepoint send undo commit", [], JOINED),
    ("autocommit_engine send rollback send close", [1, 2], None),
    ("autocommit_option send rollback", [1], None),
    ("autocommit_driver send rollback", [1], None),
    ("conditional_savepoint send commit send rollback send commit", [1, 3], None),
    ("conditional_savepoint send commit connection.begin connection.commit", [1], None),
    ("conditional_savepoint send close connection.commit", [], None),
    ("conditional_savepoint send connection.commit close", [1], BYPASSED),
    ("conditional_savepoint send connection.rollback connection.begin connection.commit", [], None),
    ("rollback_only send commit", [1], None),
    ("control_fully send commit", [1], None),
    ("create_savepoint send commit", [1], None),
    ("conditional_savepoint connection.begin send close connection.commit", [1], JOINED),
    ("conditional_savepoint connection.begin send connection.commit", [1], JOINED),
    ("conditional_savepoint connection.begin send commit connection.rollback", [], JOINED),
    ("conditional_savepoint connection.savepoint send commit connection.rollback", [], JOINED),
    ("rollback_only connection.begin send close connection.commit", [1], JOINED),
    ("rollback_only connection.begin savepoint send release connection.commit", [1], JOINED),
    ("rollback_only connection.begin send rollback connection.commit", [], JOINED),
    ("control_fully connection.begin send commit", [1], None),
    ("control_fully connection.begin send close connection.commit", [], None),
    ("control_fully connection.begin send connection.commit", [1], BYPASSED),
    ("control_fully connection.savepoint send commit connection.rollback", [], JOINED),
    ("create_savepoint connection.begin send commit send rollback connection.commit", [1], None),
    ("create_savepoint connection.begin send close connection.commit", [], None),
    ("create_savepoint connection.begin send connection.commit", [1], BYPASSED),
]
DJANGO = [
    ("send", [1], None),
    ("atomic send exit atomic send fail", [1], None),
    ("atomic send close_client exit", [1], None),
    ("atomic send atomic send fail atomic send exit exit", [1, 3], None),
    ("atomic atomic send exit fail", [], None),
    ("atomic send atomic exit atomic fail exit", [1], None),
    ("atomic send savepoint send undo send exit", [1, 3], None),
    ("atomic savepoint send release savepoint send exit", [1, 2], None),
    ("atomic savepoint atomic send exit undo exit", [], None),
    ("atomic failing_hook send failing_hook send exit", [1, 2], None),
    ("manual send commit", [1], MANUAL),
    ("manual atomic send exit commit", [1], MANUAL),
    ("test_case atomic send exit fail", [], None),
]


class HookError(Exception):
    pass


def fail(*_arguments):
    raise HookError


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def run_sqlalchemy(program, url, database, kind="session"):
    """Run a program, whose first word is the session's bind or its `join_transaction_mode`."""
    sqlalchemy, orm = require_module("sqlalchemy"), require_module("sqlalchemy.orm")
    asynchronous = require_module("sqlalchemy.ext.asyncio") if kind == "async" else None
    (bind, *words), numbers, savepoints = program.split(), count(1), []
    create = asynchronous.create_async_engine if asynchronous else sqlalchemy.create_engine
    engine = create(database, **{
        "autocommit_engine": {"isolation_level": "AUTOCOMMIT"},
        "autocommit_driver": {"connect_args": {"autocommit": True}},
    }.get(bind, {}))  # fmt: skip

    async def connection(method):
        is_bound = "join_transaction_mode" in options
        given = options["bind"] if is_bound else await done(session.connection())
        return await done(getattr(given, method)())

    async def begin_nested(begun):
        savepoints.append(await done(begun))

    def send():
        return client.send("jobs", next(numbers), transaction=session)

    def send_from(event):
        wait = sqlalchemy.util.await_only if asynchronous else str
        sqlalchemy.event.listen(target, event, lambda *_: wait(send()))

    async def send_in_flush():
        await done(session.execute(sqlalchemy.text("CREATE TEMP TABLE orders (id integer)")))
        columns = {"id": orm.mapped_column(sqlalchemy.Integer, primary_key=True)}
        order = type("Order", (orm.declarative_base(),), {"__tablename__": "orders", **columns})
        session.add(order(id=1))
        send_from("after_flush")

    steps = {
        "send": send,
        "close_client": lambda: client.close(),  # noqa: PLW0108 -- the client is created below
        "send_in_flush": send_in_flush,
        "send_before_commit": lambda: send_from("before_commit"),
        "savepoint": lambda: begin_nested(session.begin_nested()),
        "release": lambda: savepoints.pop().commit(),
        "undo": lambda: savepoints.pop().rollback(),
        "raw_commit": lambda: session.execute(sqlalchemy.text("COMMIT")),
        "connection.begin": lambda: connection("begin"),
        "connection.commit": lambda: connection("commit"),
        "connection.rollback": lambda: connection("rollback"),
        "connection.savepoint": lambda: begin_nested(connection("begin_nested")),
        "failing_hook": lambda: sqlalchemy.event.listen(target, "after_commit", fail),
        "failing_class_hook": lambda: sqlalchemy.event.listen(type(target), "after_commit", fail),
    }
    async with AsyncExitStack() as stack:
        stack.push_async_callback(lambda: done(engine.dispose()))
        client, options = (aio.JobClient if asynchronous else JobClient)(url), {"bind": engine}
        stack.push_async_callback(lambda: done(client.close()))
        if bind == "autocommit_option":
            options["bind"] = engine.execution_options(isolation_level="AUTOCOMMIT")
        elif bind != "engine" and not bind.startswith("autocommit"):
            options = {"bind": await done(engine.connect()), "join_transaction_mode": bind}
            stack.push_async_callback(lambda: done(options["bind"].close()))
        factory = orm.sessionmaker(**options)
        if asynchronous:
            session = asynchronous.AsyncSession(sync_session_class=factory.class_, **options)
            target = session.sync_session
        else:
            session = orm.scoped_session(factory) if kind == "scoped" else factory()
            target = session() if kind == "scoped" else session
        stack.push_async_callback(lambda: done(session.close()))
        for word in words:
            with suppress(HookError):
                await done((steps.get(word) or getattr(session, word))())


def bodies(url):
    with JobClient(url) as client:
        return [job.body for job in client.jobs("jobs")]


def postgresql():
    return shared_server("postgresql").url.replace("postgresql", "postgresql+psycopg", 1)


def check(url, database, kind, row):
    program, stored, error = row
    if error is None or url.startswith("postgresql"):
        asyncio.run(run_sqlalchemy(program, url, database, kind))
        assert bodies(url) == stored
    else:
        with pytest.raises(NotSupported, match=error):
            asyncio.run(run_sqlalchemy(program, url, database, kind))
        assert bodies(url) == []


def rows(table):
    return pytest.mark.parametrize("row", table, ids=[row[0] for row in table])


@rows(SQLALCHEMY)
@pytest.mark.parametrize("url", ["memory"], indirect=True)
def test_session_on_sqlite_sends_what_postgresql_stores_or_raises(url, row):
    check(url, "sqlite://", "session", row)


@rows(SQLALCHEMY)
@pytest.mark.parametrize("kind", ["session", "scoped", "async"])
@pytest.mark.parametrize("url", ["kit", "postgresql"], indirect=True)
def test_session_sends_what_postgresql_stores_or_raises(url, kind, row, third_party_server):
    check(url, postgresql(), kind, row)


@pytest.mark.parametrize("url", ["memory"], indirect=True)
def test_commit_of_a_session_in_sqlalchemys_test_recipe_sends_its_jobs(url):
    program = "create_savepoint connection.begin send rollback send commit send close"
    asyncio.run(run_sqlalchemy(f"{program} connection.rollback", url, "sqlite://"))
    assert bodies(url) == [2]


def test_rejected_commit_leaves_no_rows_for_the_next_transaction(broker):
    sqlalchemy, orm = require_module("sqlalchemy"), require_module("sqlalchemy.orm")
    engine = sqlalchemy.create_engine("sqlite://")
    with JobClient(broker) as client, orm.Session(engine) as session:
        session.execute(sqlalchemy.text("CREATE TABLE orders (id integer)"))
        session.execute(sqlalchemy.text("INSERT INTO orders VALUES (1)"))
        client.send("jobs", 1, transaction=session)
        with pytest.raises(NotSupported):
            session.connection().commit()
    with engine.begin() as connection:
        assert connection.scalar(sqlalchemy.text("SELECT count(*) FROM orders")) == 0
    engine.dispose()


RUN_DJANGO = """
import contextlib, itertools, json, sys
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase
from minibroker_client import JobClient
from minibroker_client.exceptions import NotSupported

url, database, programs = json.loads(sys.argv[1])
settings.configure(DATABASES={"default": database})

def enter(block):
    block.__enter__()
    blocks.append(block)

steps = {
    "send": lambda: client.send(queue, next(numbers), transaction=connection),
    "close_client": lambda: client.close(),
    "atomic": lambda: enter(transaction.atomic()),
    "test_case": lambda: blocks.extend(TestCase._enter_atomics().values()),
    "capture": lambda: enter(TestCase.captureOnCommitCallbacks(execute=True)),
    "exit": lambda: blocks.pop().__exit__(None, None, None),
    "fail": lambda: blocks.pop().__exit__(KeyError, KeyError(), None),
    "savepoint": lambda: savepoints.append(connection.savepoint()),
    "release": lambda: transaction.savepoint_commit(savepoints.pop()),
    "undo": lambda: transaction.savepoint_rollback(savepoints.pop()),
    "failing_hook": lambda: transaction.on_commit(lambda: 1 / 0),
    "manual": lambda: transaction.set_autocommit(False),
    "commit": transaction.commit,
}
with JobClient(url) as client:
    for index, program in enumerate(programs):
        queue, numbers, blocks, savepoints = f"jobs{index}", itertools.count(1), [], []
        try:
            for word in program.split():
                with contextlib.suppress(ZeroDivisionError):
                    steps[word]()
            print(json.dumps([job.body for job in client.jobs(queue)]))
        except NotSupported as error:
            print(json.dumps(str(error)))
        while blocks:
            steps["fail"]()
        transaction.rollback()
        transaction.set_autocommit(True)
connection.close()
"""


def run_django(programs, url):
    require_module("django")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    if url.startswith("postgresql"):
        parts = require_module("psycopg.conninfo").conninfo_to_dict(shared_server("postgresql").url)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": parts.pop("dbname")}
        database["OPTIONS"] = parts
    command = [sys.executable, "-c", RUN_DJANGO, json.dumps([url, database, programs])]
    output = subprocess.check_output(command, text=True, timeout=TIMEOUT)
    return dict(zip(programs, map(json.loads, output.splitlines()), strict=True))


@pytest.mark.integration
@pytest.mark.parametrize("url", ["memory", "postgresql"], indirect=True)
def test_django_sends_what_postgresql_stores_or_raises(url):
    results = run_django([program for program, _, _ in DJANGO], url)
    expected = {program: stored for program, stored, _ in DJANGO}
    for program, _, error in DJANGO:
        if error and url.startswith("memory") and error in results[program]:
            expected[program] = results[program]
    assert results == expected


@pytest.mark.integration
def test_django_test_case_sends_the_jobs_that_it_captures():
    program = "test_case failing_hook send capture atomic send exit atomic send fail exit"
    assert run_django([program], "memory://") == {program: [2]}
