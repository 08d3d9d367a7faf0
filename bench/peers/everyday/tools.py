"""Commands, scripts that do the same, and the HTTP API."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

from minibroker_client import JobClient

from ..servers.virtual_hosts import GUEST
from .jobs import Huey
from .library import PAGE, Library
from .messages import Pika

__all__ = ["Command", "HttpApi", "HueyScript", "OurHttpApi", "PikaScript"]

LOGIN = {"Authorization": f"Basic {GUEST}", "Content-Type": "application/json"}


def _python(*arguments: str) -> None:
    # An installed package has bytecode files. The warm-up writes them for all contenders alike.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-W", "ignore", *arguments]
    subprocess.run(command, check=True, env=environment, stdout=subprocess.DEVNULL)


class Command(Library):
    """`minibroker`, on the HTTP API in the option `api`, or else on the URL's data directory."""

    name, is_ours = "minibroker", True

    def open(self) -> None:
        self.fill([{}])

    def fill(self, bodies: list[Any]) -> list[str]:
        with JobClient(self.url) as client:
            return client.send_many(self.queue, bodies)

    def _run(self, *arguments: str) -> None:
        _python("-m", "minibroker", *arguments, "--url", self.options.get("api", self.url))

    def publish(self, body: Any) -> None:
        self._run("publish", self.queue, json.dumps(body))

    def get(self) -> None:
        self._run("get", self.queue)

    def queues(self) -> None:
        self._run("queues")

    def jobs(self) -> None:
        self._run("jobs", self.queue)

    def cancel(self, job_id: str) -> None:
        self._run("cancel", self.queue, job_id)


class PikaScript(Pika):
    """The shortest scripts for a server: with pika, or with urllib where AMQP has no method."""

    name = "a script"

    def _run(self, source: str, *arguments: str) -> None:
        connect = f"pika.BlockingConnection(pika.URLParameters({self.url!r}))"
        prelude = f"import pika, sys; queue = {self.queue!r}; channel = {connect}.channel()"
        _python("-c", f"{prelude}; {source}; channel.connection.close()", *arguments)

    def publish(self, body: Any) -> None:
        publish = "basic_publish('', queue, sys.argv[1], pika.BasicProperties(delivery_mode=2))"
        self._run(f"channel.confirm_delivery(); channel.{publish}", json.dumps(body))

    def get(self) -> None:
        self._run("print(channel.basic_get(queue)); channel.basic_ack(1)")

    def queues(self, path: str = "queues", body: bytes | None = None) -> None:
        url = f"http://127.0.0.1:{urlsplit(self.options['api']).port}/api/{path}"
        request = f"urlopen(Request({url!r}, {body!r}, {LOGIN!r}))"
        _python("-c", f"import json; from urllib.request import *; print(json.load({request}))")

    def jobs(self) -> None:
        self.queues(f"queues/%2F/{self.queue}/peek", b"{}")


class HueyScript(Huey):
    """The shortest scripts for a queue in a file."""

    name = "a huey script"

    def _run(self, call: str, *arguments: str) -> None:
        # huey imports these optional packages if they are installed.
        prelude = "import sys; sys.modules.update(redis=None, gevent=None); import huey"
        app = f"huey.SqliteHuey({self.queue!r}, filename={self.url!r}, fsync=True)"
        _python("-c", f"{prelude}; print({app}.{call})", *arguments)

    def publish(self, body: Any) -> None:
        self._run("storage.enqueue(sys.argv[1].encode())", json.dumps(body))

    def get(self) -> None:
        self._run("storage.dequeue()")

    def queues(self) -> None:
        self._run("pending_count()")

    def jobs(self) -> None:
        self._run(f"storage.enqueued_items({PAGE})")

    def cancel(self, job_id: str) -> None:
        self._run("revoke_by_id(sys.argv[1])", job_id)


class HttpApi(Library):
    """A keep-alive client of the option `api`. Its quorum queue syncs on both brokers."""

    name = "RabbitMQ"

    def open(self) -> None:
        self._connection = HTTPConnection("127.0.0.1", urlsplit(self.options["api"]).port)
        self.closing.callback(self._connection.close)
        self._path = f"queues/%2F/{self.queue}"
        self._request("PUT", self._path, durable=True, arguments={"x-queue-type": "quorum"})

    def _request(self, method: str, path: str, **fields: Any) -> None:
        body = json.dumps(fields).encode() if fields else None
        self._connection.request(method, f"/api/{path}", body, LOGIN)
        response = self._connection.getresponse()
        content = response.read()
        assert response.status < 300, content

    def fill(self, bodies: list[Any]) -> list[str]:
        with JobClient(self.url) as client:
            return client.send_many(self.queue, bodies)

    def publish(self, body: Any) -> None:
        self._request(
            "POST", "exchanges/%2F/amq.default/publish", routing_key=self.queue,
            payload=json.dumps(body), payload_encoding="string", properties={"delivery_mode": 2},
        )  # fmt: skip

    def get(self, count: int = 1, ackmode: str = "ack_requeue_false") -> None:
        self._request("POST", f"{self._path}/get", count=count, ackmode=ackmode, encoding="auto")

    def queues(self) -> None:
        self._request("GET", "queues")

    def job_counts(self) -> None:
        self._request("GET", self._path)

    def jobs(self) -> None:
        self.get(PAGE, "ack_requeue_true")


class OurHttpApi(HttpApi):
    name, is_ours = "MiniBroker", True

    def jobs(self) -> None:
        self._request("POST", f"{self._path}/jobs", count=PAGE)

    def cancel(self, job_id: str) -> None:
        self._request("POST", f"{self._path}/cancel", message_id=job_id)
