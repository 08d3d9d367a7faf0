"""The worker closes Django's broken database connections, and keeps the others."""

import subprocess
import sys
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from minibroker_client.workers.execution import django_connections

from ...support.waiting import TIMEOUT

SERVICE = """
import sys, django
from contextlib import suppress
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import Error, connection
from minibroker_client import JobClient, Worker
from minibroker_client.workers.execution import django_connections

place, django_connections.CHECK_INTERVAL = sys.argv[1], 0
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
django.setup()

def set_up():
    connection.cursor().execute("CREATE TEMP TABLE state (value)")

def query(event):
    if event == "set up":
        set_up()
    elif event == "restart":
        connection.connection.close()
    elif event == "error":
        with suppress(Error):
            connection.cursor().execute("SELECT * FROM missing")
    else:
        return connection.cursor().execute("SELECT count(*) FROM sqlite_temp_master").fetchone()[0]

async def query_async(body):
    return await sync_to_async(query)(body)

has_initializer = place == "child"
worker = Worker(
    "memory://", processes=int("child" in place) or None,
    initializer=set_up if has_initializer else None,
)
if "coroutine" in place:
    worker.handler("jobs", retries=1, backoff=0)(query_async)
else:
    worker.handler("jobs")(query)
if __name__ == "__main__":
    with worker, JobClient("memory://") as client:
        if not has_initializer:
            client.call("jobs", "set up")
        for event in ("count", "error", "restart"):
            client.call("jobs", event)
            print(client.call("jobs", "count"))
"""


@pytest.mark.integration
@pytest.mark.sample("thread", "child")
@pytest.mark.parametrize("place", ["thread", "child", "coroutine", "coroutine in a child"])
def test_session_state_lasts_until_the_connection_breaks(tmp_path, place):
    pytest.importorskip("django")
    (tmp_path / "service.py").write_text(SERVICE)
    command = [sys.executable, "service.py", place]
    output = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT)
    assert output.split() == ["1", "1", "0"]


def test_connection_is_checked_once_a_second_and_after_an_error(monkeypatch):
    connection, clock = Mock(errors_occurred=False, in_atomic_block=False), Mock()
    db = SimpleNamespace(connections=SimpleNamespace(all=lambda **_: [connection]))
    monkeypatch.setitem(sys.modules, "django", SimpleNamespace(VERSION=(5, 0)))
    monkeypatch.setitem(sys.modules, "django.db", db)
    monkeypatch.setattr(django_connections, "_configured_db", lambda: db)
    monkeypatch.setattr(django_connections, "_thread", threading.local())
    monkeypatch.setattr(django_connections, "time", clock)
    checks = []
    for now, has_failed in [(0, False), (0.5, False), (0.6, True), (0.7, False), (1, False)]:
        clock.monotonic.return_value = now
        connection.errors_occurred |= has_failed
        checks.append(django_connections.call_handler(lambda: connection.is_usable.call_count))
    assert checks == [1, 1, 2, 2, 3]
    connection.close.assert_not_called()
