"""Handlers use Django's database connections as its views do."""

import subprocess
import sys

import pytest

from ...support.waiting import TIMEOUT

SERVICE = """
import sys, django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from minibroker_client import RpcClient, Worker

place, max_age = sys.argv[1:]
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": int(max_age)}
settings.configure(DATABASES={"default": database})
django.setup()
worker, seen = Worker("memory://", processes=int("child" in place) or None), []

def query(_):
    connection.ensure_connection()
    if connection.connection in seen and max_age == "0":
        connection.connection.close()  # as after a restart of the database
    connection.cursor().execute("SELECT 1")
    seen.append(connection.connection)
    return len(set(seen))

async def query_async(body):
    return await sync_to_async(query)(body)

if "coroutine" in place:
    worker.handler("jobs", retries=1, backoff=0)(query_async)
else:
    worker.handler("jobs")(query)
if __name__ == "__main__":
    with worker, RpcClient("memory://") as client:
        print([client.call("jobs", 0) for _ in range(3)][-1])
"""


@pytest.mark.integration
@pytest.mark.sample("thread-0-3", "child-0-3")
@pytest.mark.parametrize(("max_age", "connections"), [("0", "3"), ("600", "1")])
@pytest.mark.parametrize("place", ["thread", "child", "coroutine", "coroutine in a child"])
def test_connection_is_replaced_only_after_its_max_age(tmp_path, place, max_age, connections):
    pytest.importorskip("django")
    (tmp_path / "service.py").write_text(SERVICE)
    command = [sys.executable, "service.py", place, max_age]
    output = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT)
    assert output.strip() == connections
