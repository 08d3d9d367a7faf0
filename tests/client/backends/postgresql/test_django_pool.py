"""Jobs return the connections of Django's pool, and keep all other connections."""

import subprocess
import sys

import pytest

from ....support.installed import require_module
from ....support.waiting import TIMEOUT

pytestmark = pytest.mark.integration

SERVICE = """
import asyncio, logging, sys
from contextlib import suppress
from urllib.parse import urlsplit
import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connections
from minibroker_client import JobClient, Worker
from minibroker_client.exceptions import RemoteError

url = urlsplit(sys.argv[1])
server = {
    "ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], "USER": url.username,
    "PASSWORD": url.password, "HOST": url.hostname, "PORT": url.port,
}
pooled = server | {"OPTIONS": {"pool": {"min_size": 1, "max_size": 1, "timeout": 5}}}
settings.configure(DATABASES={
    "default": pooled, "replica": pooled, "persistent": server | {"CONN_MAX_AGE": 60},
})
django.setup()
logging.disable()
has_child = sys.argv[2] == "child"
worker = Worker("memory://", processes=1) if has_child else Worker("memory://", concurrency=2)

def query(fails):
    for each in connections.all():
        each.cursor().execute("SELECT 1")
    assert not fails

async def async_orm(fails):
    await sync_to_async(query)(fails)

async def to_thread(fails):
    await asyncio.to_thread(query, fails)

def decorated(fails):
    return async_orm(fails)

def back_to_sync(fails):
    async_to_sync(async_orm)(fails)

def borrow(_):
    for alias in "default", "replica":
        with connections[alias].pool.connection():
            pass

def session(_):
    connections["persistent"].ensure_connection()
    return connections["persistent"].connection.info.backend_pid

async def overlap(_):
    "Return whether a coroutine keeps its connection while another job ends."
    await async_orm(False)
    await asyncio.to_thread(client.call, "async_orm", False)
    return await sync_to_async(lambda: connections["default"].connection is not None)()

HANDLERS = query, async_orm, to_thread, decorated, back_to_sync
for each in (*HANDLERS, borrow, session, overlap):
    worker.handler(each.__name__)(each)

if __name__ == "__main__":
    with worker, JobClient("memory://") as client:
        first_session = client.call("session", None)
        for each in HANDLERS:
            for fails in False, True:
                with suppress(*[RemoteError] * fails):
                    client.call(each.__name__, fails)
                client.call("borrow", None)
        assert client.call("session", None) == first_session
        assert has_child or client.call("overlap", None)
"""


@pytest.mark.parametrize("place", ["threads", "child"])
def test_each_job_returns_its_pooled_connections(server, tmp_path, place):
    require_module("django")
    require_module("psycopg_pool")
    (tmp_path / "service.py").write_text(SERVICE)
    command = [sys.executable, "service.py", server.url, place]
    subprocess.run(command, cwd=tmp_path, timeout=TIMEOUT, check=True)
