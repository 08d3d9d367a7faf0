"""Servers that start on first use and are shared by the tests of a run.

Under pytest-xdist, the controller process runs the servers that are slow to start, and workers
request their addresses from it. Tests therefore use these servers concurrently. Each worker runs
its own instance of the other servers.
"""

from __future__ import annotations

import atexit
import secrets
import shutil
import tempfile
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from multiprocessing.connection import Client, Listener
from pathlib import Path

import pytest

from ..waiting import TIMEOUT
from .base import Server
from .kinds import THIRD_PARTY
from .rabbitmq import RabbitMQServer
from .serve import MiniBrokerServer

RABBITMQ_NODES = {
    "rabbitmq": RabbitMQServer,
    "rabbitmq-with-plugins": lambda directory: RabbitMQServer(
        directory, "rabbitmq_management", "rabbitmq_shovel", statistics_interval=500
    ),
    # Tests use the following nodes through `reserved_server`.
    "rabbitmq-management": lambda directory: RabbitMQServer(
        directory, "rabbitmq_management", "rabbitmq_prometheus"
    ),
    "rabbitmq-protocols": lambda directory: RabbitMQServer(
        directory, "rabbitmq_mqtt", version="4.2"
    ),
    "rabbitmq-stomp": lambda directory: RabbitMQServer(
        directory, "rabbitmq_mqtt", "rabbitmq_stomp", "rabbitmq_web_stomp", version="4.2"
    ),
}
FACTORIES = {**THIRD_PARTY, **RABBITMQ_NODES, "minibroker": MiniBrokerServer}
ONE_PER_RUN = set(RABBITMQ_NODES)


class ServerPool:
    """One process's shared servers. As a pytest plugin, it connects workers to the controller."""

    def __init__(self) -> None:
        self.started: dict[str, Server] = {}
        self._locks = {name: threading.Lock() for name in FACTORIES}
        self._cleanup = ExitStack()
        self._listener: Listener | None = None
        self._key = secrets.token_bytes()
        self._controller: tuple[str, int] | None = None

    def get(self, name: str) -> Server:
        """Return the running server with this name, starting it if necessary."""
        with self._locks[name]:
            if name not in self.started:
                is_remote = name in ONE_PER_RUN and self._controller is not None
                self.started[name] = self._request(name) if is_remote else self._start(name)
            return self.started[name]

    def close(self) -> None:
        """Stop this process's servers and delete their directories."""
        self.started.clear()
        self._cleanup.close()

    def pytest_configure(self, config: pytest.Config) -> None:
        if hasattr(config, "workerinput"):
            self._controller, self._key = config.workerinput["server_pool"]

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node) -> None:
        if self._listener is None:
            self._listener = Listener(("127.0.0.1", 0), backlog=64, authkey=self._key)
            threading.Thread(target=self._accept, daemon=True).start()
        node.workerinput["server_pool"] = self._listener.address, self._key

    def pytest_unconfigure(self) -> None:
        self.close()

    def _start(self, name: str) -> Server:
        directory = Path(tempfile.mkdtemp(prefix=f"minibroker-{name}-"))
        self._cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
        return self._cleanup.enter_context(FACTORIES[name](directory))

    def _request(self, name: str) -> Server:
        with Client(self._controller, authkey=self._key) as connection:
            connection.send(name)
            outcome, result = connection.recv()
        if outcome == "skipped":
            pytest.skip(result)
        if outcome == "failed":
            pytest.fail(f"{name} did not start: {result}")
        return result

    def _accept(self) -> None:
        while True:
            connection = self._listener.accept()
            threading.Thread(target=self._reply, args=[connection], daemon=True).start()

    def _reply(self, connection) -> None:
        with connection:
            try:
                reply = "started", self.get(connection.recv())
            except pytest.skip.Exception as reason:
                reply = "skipped", str(reason)
            except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 -- fails the test
                reply = "failed", str(error)
            connection.send(reply)


POOL = ServerPool()
atexit.register(POOL.close)  # for the commands that run without pytest, such as tests.races


def shared_server(name: str) -> Server:
    """Return a running server by kind, or `"rabbitmq-with-plugins"`. Skip if it is not installed.

    A test must use unique queue and exchange names, and must not stop or reconfigure the server.
    """
    return POOL.get(name)


@contextmanager
def reserved_server(name: str) -> Iterator[Server]:
    """Yield a shared server for exclusive use. Other workers' reservations block meanwhile."""
    fcntl = pytest.importorskip("fcntl", reason="Windows has no flock")
    server = shared_server(name)
    with (server.directory / "reservation.lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield server


@contextmanager
def rabbitmq_vhost() -> Iterator[str]:
    """Yield the URL of a temporary virtual host on a shared RabbitMQ, to isolate fixed names."""
    server, name = shared_server("rabbitmq-with-plugins"), f"v{secrets.token_hex(4)}"
    headers = {"Authorization": b"Basic " + b64encode(b"guest:guest")}

    def request(method: str) -> int:
        with closing(HTTPConnection(server.host, server.api_port, timeout=TIMEOUT)) as connection:
            connection.request(method, f"/api/vhosts/{name}", headers=headers)
            return connection.getresponse().status

    assert request("PUT") == 201  # RabbitMQ grants all permissions to the creator
    try:
        yield f"{server.url}/{name}"
    finally:
        request("DELETE")
