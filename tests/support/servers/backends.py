"""Backend servers for the client's transports: real servers, or emulators where none is available.

Each has its own directory and port, and listens on loopback only. If the environment variable named
by a class's `variable` is set, the real service at that address is used instead. That service is
never started, killed or stopped.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import urlsplit

import pytest

from ..installed import require_command, require_external, require_module
from ..ports import free_ports
from .base import START_TIMEOUT, Server
from .process import ServerProcess

TESTS = Path(__file__).parents[2]


class BackendServer(Server):
    """A local server for a backend, or a real service that an environment variable selects."""

    backend: ClassVar[str]
    """The backend that the server implements. Redis and Valkey both implement `redis`."""
    variable: ClassVar[str] = ""
    """The environment variable for the URL of a real service."""
    durable: ClassVar[bool] = True
    """Whether confirmed messages survive a kill."""
    ready: ClassVar[str]
    """A pattern for the line that the server prints once it accepts connections."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.service = os.environ.get(self.variable, "") if self.variable else ""
        self.port = self._service_port() if self.service else free_ports(1)[0]
        self._ready = bool(self.service)

    @property
    def url(self) -> str:
        """The URL in the form that the backend's own client library accepts."""
        return self.service or self._url()

    def launch(self) -> None:
        """Start the process without waiting for it, unless a real service is used."""
        if not self.service:
            super().launch()

    def _url(self) -> str:
        return f"{self.backend}://{self.host}:{self.port}"

    def _command(self) -> Sequence[str | Path]:
        raise NotImplementedError

    def _environment(self) -> Mapping[str, str]:
        return {}

    def _spawn(self) -> ServerProcess:
        # Some servers report readiness on standard error.
        return ServerProcess(
            ["sh", "-c", 'exec "$@" 2>&1', "sh", *self._command()],
            self.directory / "errors.log",
            # Some servers leave temporary files behind.
            {**os.environ, "TMPDIR": str(self.directory), **self._environment()},
        )

    def _await_ready(self, running: ServerProcess) -> None:
        running.wait_for(self.ready.format(port=self.port), START_TIMEOUT)

    def _path(self, name: str) -> str:
        return str(self.directory / name)

    def _service_port(self) -> int:
        with suppress(ValueError):  # a secret key may contain an unescaped slash
            return urlsplit(self.service).port or 0
        return 0

    def _process(self) -> ServerProcess:
        if self.service:
            pytest.skip("a real service cannot be killed or paused")
        return super()._process()


class RedisServer(BackendServer):
    """Debian's Redis, which syncs each command to disk before it replies."""

    backend = kind = "redis"
    variable = "MINIBROKER_TEST_REDIS_URL"
    ready = "Ready to accept connections"

    def _command(self) -> Sequence[str | Path]:
        location = ["--port", str(self.port), "--bind", self.host, "--dir", str(self.directory)]
        persistence = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        return [self._program(), *location, *persistence]

    def _program(self) -> str | Path:
        return require_command("redis-server")

    def _url(self) -> str:
        return f"redis://{self.host}:{self.port}/0"


class ValkeyServer(RedisServer):
    """Valkey from conda-forge."""

    kind = "valkey"

    def _program(self) -> str | Path:
        return require_external("valkey", "bin/valkey-server")


class NatsServer(BackendServer):
    """NATS with JetStream on disk."""

    backend = kind = "nats"
    variable = "MINIBROKER_TEST_NATS_URL"
    ready = "Server is ready"

    def _command(self) -> Sequence[str | Path]:
        location = ["-a", self.host, "-p", str(self.port)]
        return [
            require_command("nats-server"),
            *location,
            "-js",
            "-sd",
            self.directory / "jetstream",
        ]


class MotoServer(BackendServer):
    """The in-memory SQS emulator moto. Its URL is boto3's `endpoint_url`."""

    backend = "sqs"
    kind = "moto"
    variable = "MINIBROKER_TEST_SQS_URL"
    durable = False
    ready = r"Running on http://127\.0\.0\.1:{port}"

    def set_policy(self, key: str, actions: Mapping[str, Sequence[str]]) -> None:
        """Restrict an access key to the IAM actions given for each queue name pattern."""
        statements = [
            {"Action": allowed, "Resource": [f"arn:aws:sqs:*:*:{queue}"]}
            for queue, allowed in actions.items()
        ]
        self._request("PUT", f"/policies/{key}", statements, {})

    def set_credentials(self, key: str, state: str) -> None:
        """Make an access key "unknown" or "expired", or "valid" again."""
        self._request("PUT", f"/credentials/{key}", state, {})

    def limit_in_flight(self, queue: str, limit: int) -> None:
        """Set the number of messages that a queue can have in flight."""
        self._request("PUT", f"/in-flight/{queue}", limit, {})

    def usage(self, key: str) -> Any:
        """Return an access key's `billed` and `denied` requests, counted by operation."""
        return self._request("GET", f"/usage/{key}", None, {})

    def _command(self) -> Sequence[str | Path]:
        return [require_external("moto", "bin/python"), "-m", "external.moto_sqs", str(self.port)]

    def _environment(self) -> Mapping[str, str]:
        return {"PYTHONPATH": str(TESTS), "PYTHONUNBUFFERED": "1", "MOTO_DISABLE_GLOBAL_CORS": "1"}

    def _url(self) -> str:
        return f"http://{self.host}:{self.port}"

    def _await_ready(self, running: ServerProcess) -> None:
        """Also wait for the reply to a first request, during which the emulators load their code.

        On a busy machine, that request can take longer than a client's connect timeout.
        """
        super()._await_ready(running)
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Target": "AmazonSQS.ListQueues",
        }
        self._request("POST", "/", {}, headers)

    def _request(self, method: str, path: str, body: object, headers: Mapping[str, str]) -> Any:
        with closing(HTTPConnection(self.host, self.port, timeout=START_TIMEOUT)) as connection:
            connection.request(method, path, json.dumps(body), headers)
            with connection.getresponse() as reply:
                if reply.status != 200:
                    raise RuntimeError(f"{self.kind} rejected {method} {path}: {reply.read()!r}")
                return json.load(reply)


class MinistackServer(MotoServer):
    """The in-memory SQS emulator ministack. It has neither policies nor billing."""

    kind = "ministack"

    def _command(self) -> Sequence[str | Path]:
        return [require_external("ministack", "bin/ministack")]

    def _environment(self) -> Mapping[str, str]:
        return {
            "BIND_HOST": self.host,
            "GATEWAY_PORT": str(self.port),
            "SERVICES": "sqs",
            # These two services would listen on all interfaces, on separate ports.
            "IOT_MTLS_ENABLED": "0",
            "SFTP_ENABLED": "0",
            "PYTHONUNBUFFERED": "1",
        }


class MongoServer(BackendServer):
    """MongoDB from conda-forge, as a single-member replica set named `one`.

    A `standalone` 8.0.23 server confirms some writes before they are in its journal, regardless
    of the write concern, so a kill may lose the last write.
    """

    backend = kind = "mongodb"
    variable = "MINIBROKER_TEST_MONGODB_URL"
    ready = "Waiting for connections"

    def __init__(self, directory: Path, *options: str, standalone: bool = False) -> None:
        super().__init__(directory)
        self.options = options if standalone else ("--replSet", "one", *options)
        self._standalone = standalone
        self._is_new = True

    def _await_ready(self, running: ServerProcess) -> None:
        super()._await_ready(running)
        with require_module("pymongo").MongoClient(self.url) as client:
            if self._is_new and not self._standalone:
                members = [{"_id": 0, "host": f"{self.host}:{self.port}"}]
                client.admin.command("replSetInitiate", {"_id": "one", "members": members})
            self._is_new = False
            # With `topologyVersion`, `hello` blocks until the server's state changes.
            state = client.admin.command("hello")
            while not state["isWritablePrimary"]:
                since = {"topologyVersion": state["topologyVersion"], "maxAwaitTimeMS": 1000}
                state = client.admin.command("hello", **since)

    def _command(self) -> Sequence[str | Path]:
        (data := self.directory / "mongodb").mkdir(exist_ok=True)
        location = ["--bind_ip", self.host, "--port", str(self.port), "--nounixsocket"]
        small = ["--quiet", "--wiredTigerCacheSizeGB", "0.25"]
        small += ["--setParameter", "diagnosticDataCollectionEnabled=false"]
        # By default, MongoDB preallocates three journal files of 100 MB.
        small += ["--wiredTigerEngineConfigString", "log=(file_max=10MB,prealloc=false)"]
        return [
            require_external("mongodb", "bin/mongod"),
            "--dbpath",
            data,
            *location,
            *small,
            *self.options,
        ]

    def _url(self) -> str:
        return f"mongodb://{self.host}:{self.port}/?directConnection=true"


class ServiceBusServer(BackendServer):
    """The Azure Service Bus emulator in tests/external. Its URL is a connection string.

    If `queues` is empty, each queue is created on first use. With more than one of `partitions`,
    every queue is partitioned, as in a partitioned Premium namespace. `options` are further
    command-line options, such as `--credits=1000`.
    """

    backend = kind = "azureservicebus"
    variable = "MINIBROKER_TEST_AZURESERVICEBUS_URL"
    ready = "^listening"

    def __init__(
        self,
        directory: Path,
        *,
        queues: Sequence[str] = (),
        lock: float = 5,
        max_deliveries: int = 10,
        partitions: int = 1,
        options: Sequence[str] = (),
    ) -> None:
        super().__init__(directory)
        self.queues = queues
        self.lock = lock
        self.max_deliveries = max_deliveries
        self.partitions = partitions
        self.options = options

    def add_key(self, name: str, rights: Mapping[str, Sequence[str]]) -> None:
        """Limit a key to the given rights for each queue. The queue "" is the whole namespace."""
        self._control(keys={name: rights})

    def set_credentials(self, key: str, state: str) -> None:
        """Make a key "wrong" or "expired", or "valid" again."""
        self._control(credentials={key: state})

    def set_full(self, pattern: str) -> None:
        """Reject new messages in the queues whose names match a regular expression, or in none."""
        self._control(full=pattern)

    def count_connections(self) -> int:
        """Return the number of AMQP connections that have a link."""
        return self._control()["connections "]

    def set_latency(self, prefix: str, seconds: float) -> None:
        """Delay the message store for some queues. With 0, it responds before a drain does."""
        if not self.service:
            self._control(latencies={prefix: seconds})

    def throttle(self, operation: str, queue: str, times: int = 1) -> None:
        """Reject the next requests of one kind for a queue as throttled."""
        self._control(throttled={f"{operation} {queue}": times})

    def requests(self, queue: str) -> dict[str, int]:
        """Return the number of requests for a queue so far, by operation."""
        found = [(*name.split(" ", 1), count) for name, count in self._control().items()]
        return {operation: count for operation, name, count in found if name == queue}

    def _control(self, **changes: object) -> dict[str, int]:
        with closing(HTTPConnection(self.host, self.port, timeout=START_TIMEOUT)) as connection:
            connection.request("POST", "/", json.dumps(changes))
            return dict(json.load(connection.getresponse()))

    def _command(self) -> Sequence[str | Path]:
        program = ["-m", "external.azure_service_bus", str(self.port)]
        command: list[str | Path] = [require_external("proton", "bin/python"), *program]
        rules = ["--lock", str(self.lock), "--max-deliveries", str(self.max_deliveries)]
        rules += ["--partitions", str(self.partitions), *self.options]
        queues = [f"--queue={name}" for name in self.queues] or ["--create"]
        return [*command, *rules, *queues, "--file", self.directory / "messages.db"]

    def _environment(self) -> Mapping[str, str]:
        return {"PYTHONPATH": str(TESTS)}

    def _url(self) -> str:
        key = "SharedAccessKeyName=test;SharedAccessKey=test"
        # The last setting disables TLS and allows a custom port.
        return f"Endpoint=sb://{self.host}:{self.port};{key};UseDevelopmentEmulator=true;"

    def _service_port(self) -> int:
        return 5671


class MosquittoServer(BackendServer):
    """Debian's Mosquitto, which saves its state after each change, but replies first."""

    backend = "mqtt"
    kind = "mosquitto"
    durable = False
    ready = r"mosquitto version \S+ running"

    def _command(self) -> Sequence[str | Path]:
        program = require_command("mosquitto")
        settings = self.directory / "mosquitto.conf"
        lines = [
            f"listener {self.port} {self.host}",
            "allow_anonymous true",
            "user root",  # Debian's default user cannot write to this directory
            "persistence true",
            f"persistence_location {self.directory}/",
            "autosave_on_changes true",
            "autosave_interval 1",
        ]
        settings.write_text("\n".join(lines) + "\n", encoding="utf-8")
        return [program, "-c", settings]
