"""Debian's PostgreSQL and PgBouncer.

Neither runs as root. For root, they run as `nobody`, with their files in a temporary directory of
their own, because that user cannot enter pytest's.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

from ..installed import require_command, require_module
from ..waiting import TIMEOUT, wait_until
from .backends import BackendServer

SUPERUSER = "postgres"
AS_NOBODY = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "shared_buffers": "32MB",
    "max_connections": "200",
    "dynamic_shared_memory_type": "mmap",  # a killed server would leave files in /dev/shm
    "max_wal_size": "128MB",
    "min_wal_size": "32MB",
    "lc_messages": "C",
}
ACCESS = f"""
local all all trust
host all {SUPERUSER} 127.0.0.1/32 trust
host replication {SUPERUSER} 127.0.0.1/32 trust
host all all 127.0.0.1/32 scram-sha-256
"""


def postgres_program(name):
    """Return a program from PATH, or else from Debian's directory for the newest version."""
    debian = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), key=lambda at: at.parts[4])
    return debian[-1] if debian and not shutil.which("initdb") else require_command(name)


class UnprivilegedServer(BackendServer):
    """A server whose files are in `home`, which exists from its first start until `close`."""

    home = None

    def _command(self):
        if self.home is None:
            self.home = Path(tempfile.mkdtemp(prefix=f"minibroker-{self.kind}-"))
            self._give_away(self.home)
            self._initialize()
        return self._unprivileged(*self._arguments())

    def write(self, name, text):
        """Create a file that only the server can read, and return its path."""
        (path := self.home / name).touch(0o600)
        path.write_text(text, encoding="utf-8")
        self._give_away(path)
        return path

    def _give_away(self, path):
        if os.geteuid() == 0:
            shutil.chown(path, "nobody", "nogroup")

    def _unprivileged(self, *command):
        return [*AS_NOBODY, *command] if os.geteuid() == 0 else list(command)

    def close(self):
        super().close()
        if self.home is not None:
            shutil.rmtree(self.home, ignore_errors=True)
            self.home = None


class PostgresServer(UnprivilegedServer):
    """PostgreSQL. Its superuser needs no password, unlike the other roles."""

    backend = kind = "postgresql"
    variable = "MINIBROKER_TEST_POSTGRESQL_URL"
    ready = "ready to accept connections"

    def __init__(self, directory, **settings):
        super().__init__(directory)
        self.settings = SETTINGS | settings

    def connect(self, **parameters):
        """Return a superuser's psycopg connection, by default in autocommit mode."""
        return require_module("psycopg").connect(self.url, **{"autocommit": True, **parameters})

    def _url(self):
        return f"postgresql://{SUPERUSER}@{self.host}:{self.port}/postgres"

    def _initialize(self):
        require_module("psycopg")
        options = f"--username={SUPERUSER}", "--encoding=UTF8", "--no-locale", "--no-sync"
        command = self._unprivileged(postgres_program("initdb"), *options, self.home / "data")
        subprocess.run(command, check=True, capture_output=True, cwd=self.home)
        self.write("data/pg_hba.conf", ACCESS)

    def _arguments(self):
        settings = self.settings | {"port": self.port, "unix_socket_directories": self.home}
        options = [f"--{name}={value}" for name, value in settings.items()]
        return [postgres_program("postgres"), "-D", self.home / "data", *options]

    # Each child process has its own process group, so the base class's signals miss it.

    def _signal_children(self, number):
        found = subprocess.run(["pgrep", "-P", str(self.pid)], capture_output=True, check=False)
        children = [int(each) for each in found.stdout.split()]
        for child in children:
            with suppress(ProcessLookupError):
                os.kill(child, number)
        return children

    def pause(self):
        super().pause()
        children = self._signal_children(signal.SIGSTOP)
        wait_until(lambda: _states(children) <= set("TZ"))

    def resume(self):
        self._signal_children(signal.SIGCONT)
        super().resume()

    def kill(self):
        super().pause()  # so that it starts no more children
        children = self._signal_children(signal.SIGKILL)
        wait_until(lambda: _states(children) <= {"Z"})
        super().kill()

    def request_stop(self):
        self._process().send_signal(signal.SIGINT)  # SIGTERM would wait for the clients

    def stop(self):
        self.request_stop()
        return super().stop()

    def close(self):
        """Shut down immediately. A kill would leak a System V shared memory segment."""
        if self.running is not None and self.running.process.poll() is None:
            self.resume()
            self.running.send_signal(signal.SIGQUIT)
            with suppress(subprocess.TimeoutExpired):
                self.running.process.wait(TIMEOUT)
        if self.running is not None:
            super().kill()
        super().close()


def _states(pids):
    listing = ["ps", "-o", "stat=", "-p", ",".join(map(str, pids))]
    found = subprocess.run(listing, capture_output=True, text=True, check=False)
    return {each[0] for each in found.stdout.split()}


class PgBouncer(UnprivilegedServer):
    """PgBouncer in front of a `PostgresServer`, for its superuser."""

    backend, kind = "postgresql", "pgbouncer"
    ready = "process up"

    def __init__(self, directory, server, **settings):
        super().__init__(directory)
        self._server = server
        self.settings = {"pool_mode": "transaction", **settings}

    def _url(self):
        return f"postgresql://{SUPERUSER}@{self.host}:{self.port}/postgres"

    def _initialize(self):
        settings = self.settings | {
            "listen_addr": self.host, "listen_port": self.port, "unix_socket_dir": "",
            "auth_type": "trust", "auth_file": self.write("users.txt", f'"{SUPERUSER}" ""\n'),
        }  # fmt: skip
        lines = ["[databases]", f"* = host={self._server.host} port={self._server.port}"]
        lines += ["[pgbouncer]", *(f"{name} = {value}" for name, value in settings.items())]
        self.write("pgbouncer.ini", "\n".join(lines) + "\n")

    def _arguments(self):
        return [require_command("pgbouncer"), self.home / "pgbouncer.ini"]
