"""The ways to crash a program. Each yields the URL of the queues that are left afterwards."""

import os
import subprocess
import sys
import threading
from contextlib import contextmanager
from unittest import mock

import pytest

from minibroker.storage.segments.filesystem import DiskFile

from ..client.backends.namespaces import SHORT
from ..client.workers.urls import BACKEND_URLS
from ..shared.processes import is_locked
from ..support.platforms import WINDOWS
from ..support.servers.kinds import THIRD_PARTY, create_server
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT, wait_until
from .brokers import backend_url, open_broker, with_options


def with_short_lease(url, kind):
    """Shorten the wait for a killed consumer's messages."""
    lease = 0.5 if kind == "redis" else SHORT
    return with_options(url, lease=lease) if kind in BACKEND_URLS else url


def run_until_killed(program, url, other, *broker_pids):
    arguments = program.__name__, url, other, *map(str, broker_pids)
    result = subprocess.run(
        [sys.executable, "-m", "tests.guarantees.programs", *arguments],
        env=environment(), capture_output=True, text=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    assert result.stdout == "killed", result.stderr


@contextmanager
def kill(program, kind, data, other):
    """Kill the program's process, which on `memory://` and `file:` also contains the broker."""
    with open_broker(kind, data) as default_url:
        url = with_short_lease(default_url, kind)
        run_until_killed(program, url, other)
        yield url


@contextmanager
def kill_both(program, kind, data, other):
    """Kill the program, and the separate process of its broker or backend."""
    if kind in THIRD_PARTY:
        with create_server(kind, data.parent) as server:
            url = server.url if kind == "rabbitmq" else with_short_lease(backend_url(server), kind)
            run_until_killed(program, url, other)
            server.restart()
            yield url
        return
    with create_server("minibroker", data.parent) as server:
        shared = with_options(data.as_uri(), shared="true")
        url = shared if kind == "shared" else server.url.replace("amqp", kind)
        run_until_killed(program, url, other, server.pid)
        server.kill()
    wait_until(lambda: not is_locked(data))
    yield data.as_uri()


class SyncedContents:
    """Records the contents that each file of this process has on disk, at each of its syncs."""

    def __init__(self):
        self._by_inode, self._lock = {}, threading.Lock()

    @contextmanager
    def recording(self):
        def sync(file):
            status = os.fstat(file._descriptor)
            contents = file.read(0, status.st_size)
            real_sync(file)
            with self._lock:
                self._by_inode[status.st_ino] = contents

        real_sync = DiskFile.sync
        with mock.patch.object(DiskFile, "sync", sync):
            yield self

    def copy(self, data, target):
        """Copy a data directory without its unsynced writes."""
        target.mkdir()
        with self._lock, os.scandir(data) as entries:
            for entry in entries:
                if entry.inode() in self._by_inode:
                    (target / entry.name).write_bytes(self._by_inode[entry.inode()])


@contextmanager
def power_cut(program, kind, data, other):
    """Discard MiniBroker's unsynced writes. A backend's disk is out of reach, so it is killed."""
    if kind in THIRD_PARTY:
        with kill_both(program, kind, data, other) as url:
            yield url
        return
    if WINDOWS:
        pytest.skip("the simulated power cut records POSIX files")
    left = data.with_name("left")
    with SyncedContents().recording() as synced, open_broker(kind, data) as url:
        program(url, other, lambda: synced.copy(data, left))
    yield left.as_uri()
