"""Web servers with several processes on one shared data directory."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.request import urlopen

import pytest

from minibroker import shared
from minibroker_client import Connection

from ...shared.processes import ENVIRONMENT, TIMEOUT, kill_broker

WSGI = """
import os
from minibroker_client import Connection

jobs = Connection(os.environ["URL"], connect_timeout=60).SimpleQueue("jobs")

def application(environ, start_response):
    jobs.put(environ["PATH_INFO"])
    start_response("200 OK", [])
    return [b"queued"]
"""
DJANGO = """
import os, sys
from minibroker_client import Connection

SECRET_KEY, ROOT_URLCONF, DEBUG, urlpatterns = "test", __name__, True, []
# The reloader and each server process that it starts import the settings.
jobs = Connection(os.environ["URL"], connect_timeout=60).SimpleQueue("jobs")
jobs.put(os.environ.get("RUN_MAIN", "reloader"))
"""


@pytest.fixture
def url(tmp_path):
    yield f"file://{tmp_path}/queues?shared=true"
    shared.take_over(tmp_path / "queues").release()


@contextmanager
def running(arguments, folder, url, **options):
    environment = {**ENVIRONMENT, "URL": url, "PYTHONUNBUFFERED": "1"}
    command = [sys.executable, "-m", *arguments]
    with subprocess.Popen(
        command, cwd=folder, env=environment, start_new_session=True, **options
    ) as server:
        try:
            yield server
        finally:
            os.killpg(server.pid, 9)


def test_gunicorn_workers_share_a_preloaded_connection(tmp_path, url):
    (tmp_path / "app.py").write_text(WSGI)
    with socket.create_server(("127.0.0.1", 0)) as sock:
        address = f"http://127.0.0.1:{sock.getsockname()[1]}"
        arguments = ["gunicorn", "--preload", "--workers=4", f"--bind=fd://{sock.fileno()}", "app"]

        def request(number):
            with urlopen(f"{address}/{number}", timeout=TIMEOUT) as response:
                return response.read()

        with (
            running(arguments, tmp_path, url, pass_fds=[sock.fileno()]),
            ThreadPoolExecutor(4) as pool,
        ):
            assert set(pool.map(request, range(20))) == {b"queued"}
            kill_broker(tmp_path / "queues")
            assert set(pool.map(request, range(20, 40))) == {b"queued"}
    with Connection(url, connect_timeout=TIMEOUT) as connection:
        jobs = connection.SimpleQueue("jobs")
        paths = [jobs.get_nowait().payload for _ in range(jobs.qsize())]
    assert sorted(paths) == sorted(f"/{number}" for number in range(40))


def test_djangos_reloader_and_its_servers_share_a_directory(tmp_path, url):
    settings = tmp_path / "site_settings.py"
    settings.write_text(DJANGO)
    arguments = ["django", "runserver", "--settings=site_settings", "127.0.0.1:0"]
    with Connection(url, connect_timeout=TIMEOUT) as connection, running(arguments, tmp_path, url):
        jobs = connection.SimpleQueue("jobs")
        assert [jobs.get(timeout=TIMEOUT).payload for _ in range(2)] == ["reloader", "true"]
        for change in range(1, 10 * TIMEOUT):  # until the reloader has begun to watch the file
            os.utime(settings, (change, settings.stat().st_mtime + 1))
            try:
                assert jobs.get(timeout=0.1).payload == "true"
                return
            except jobs.Empty:
                continue
        pytest.fail("the server was not restarted")
