"""The interfaces of the everyday benchmark: their calls, servers and libraries."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import procrastinate
import pytest

from ...peers.everyday.jobs import (
    RQ,
    Dramatiq,
    Huey,
    LocalQueue,
    OurAsyncJobs,
    OurJobs,
    Procrastinate,
)
from ...peers.everyday.library import Library
from ...peers.everyday.messages import AioPika, Kombu, NatsPy, OurAsyncMessages, OurMessages, Pika
from ...peers.everyday.tools import Command, HttpApi, HueyScript, OurHttpApi, PikaScript
from ...peers.servers import launchers
from ...peers.servers.amqp_brokers import require_rabbitmq, start_broker_process
from ...peers.servers.backends import Backend, kombu_settings, start_server

type Libraries = list[partial[Library]]


class Site:
    """The directory and the servers of one interface. `closing` stops the servers."""

    def __init__(self, directory: Path, closing: ExitStack) -> None:
        self.directory, self.closing = directory, closing

    def _subdirectory(self) -> Path:
        return Path(mkdtemp(dir=self.directory))

    def backend(self, kind: str, *, synced: bool = False) -> Any:
        return start_server(Backend(kind, kind, 0, synced), self._subdirectory(), self.closing)

    def minibroker(self) -> Any:
        options = ["--data", str(self._subdirectory()), "--management", "0", "--log-level", "error"]
        return self.closing.enter_context(launchers.MiniBrokerServer(self.directory, *options))

    def rabbitmq(self, *plugins: str) -> Any:
        require_rabbitmq()
        server = launchers.RabbitMQServer(self._subdirectory(), *plugins, statistics_interval=5000)
        return self.closing.enter_context(server)


def _on(url: str, *kinds: type[Library], **options: Any) -> Libraries:
    return [partial(kind, url, **options) for kind in kinds]


def _ours(url: str, *helpers: int) -> Libraries:
    kinds = (OurMessages, OurAsyncMessages, OurJobs, OurAsyncJobs)
    return [partial(kind, url, *helpers) for kind in kinds]


def _on_redis(site: Site, calls: str, *, synced: bool = True) -> Libraries:
    """Return the peers for calls that no library has on the interface itself."""
    return _on(site.backend("redis", synced=synced).url, Huey, RQ, calls=calls, note=" on Redis")


def _on_sqlite(site: Site) -> Libraries:
    return _on(str(site.directory / "QUEUE"), Huey, LocalQueue) + _on_redis(site, "job")


def _memory(site: Site) -> Libraries:
    """Leave out `MemoryHuey`, a list without acks."""
    peers = _on("memory://", Kombu, Dramatiq) + _on_redis(site, JOB_CONTROL, synced=False)
    return _ours("memory://QUEUE") + peers


def _file(site: Site) -> Libraries:
    return _ours((site.directory / "QUEUE").as_uri()) + _on_sqlite(site)


def _shared(site: Site) -> Libraries:
    data = site.directory / "data"
    ours = _ours(f"{data.as_uri()}?shared=true", start_broker_process(data, site.closing))
    return ours + _on_sqlite(site)


def _served(scheme: str, site: Site) -> Libraries:
    url = site.minibroker().url
    peers = _on(url, Kombu, Pika, AioPika, Dramatiq) + _on_redis(site, JOB_CONTROL)
    return _ours(url.replace("amqp", scheme, 1)) + peers


def _rabbitmq(site: Site) -> Libraries:
    url = site.rabbitmq().url
    return _ours(url) + _on(url, Kombu, Pika, AioPika, Dramatiq)


def _with_kombu(kind: str, site: Site, *others: type[Library]) -> Libraries:
    server = site.backend(kind)
    url, patches = (
        launchers.url_of(server),
        site.closing.enter_context(pytest.MonkeyPatch.context()),
    )
    their_url, options = kombu_settings(server, url, patches, site.closing)
    return _ours(url) + _on(their_url, Kombu, **options) + _on(url, *others)


def _redis(site: Site) -> Libraries:
    return _with_kombu("redis", site, Huey, Dramatiq, RQ)


def _postgresql(site: Site) -> Libraries:
    url = site.backend("postgresql").url
    with procrastinate.App(
        connector=procrastinate.SyncPsycopgConnector(conninfo=url)
    ).open() as app:
        app.schema_manager.apply_schema()
    # huey has no acks here, so its worker only competes where Procrastinate lacks the feature.
    calls = """publish open_publish_close send send_delayed open_send_close jobs
        call worker_keep worker_progress"""
    return _ours(url) + _on(url, Procrastinate) + _on(url, Huey, calls=calls)


def _nats(site: Site) -> Libraries:
    url = site.backend("nats").url
    return _ours(url) + _on(url, NatsPy)


def _command(site: Site) -> Libraries:
    server = site.minibroker()
    api = server.management_url.replace("//", "//guest:guest@")
    return _on(server.url, Command, PikaScript, api=api)


def _command_on_file(site: Site) -> Libraries:
    path = site.directory / "QUEUE"
    return _on(path.as_uri(), Command) + _on(str(path), HueyScript)


def _http(site: Site) -> Libraries:
    ours, theirs = site.minibroker(), site.rabbitmq("rabbitmq_management")
    erlang = int(theirs.evaluate("list_to_integer(os:getpid())").strip("{ok, }\n"))
    return [
        partial(OurHttpApi, ours.url, ours.running.pid, api=ours.management_url),
        partial(HttpApi, theirs.url, erlang, api=theirs.api),
    ]


@dataclass(frozen=True, slots=True)
class Interface:
    """A URL scheme or a tool."""

    name: str
    start: Callable[[Site], Libraries]
    """Starts the servers, and returns a factory for each of our libraries and each peer."""
    calls: str
    backlog: int = 10_000
    """The number of waiting messages in the variant `deep`."""
    scale: float = 1
    """The factor for the number of calls per turn."""


BASIC = """publish get consume iterate open_publish_close send send_many send_delayed
    open_send_close call worker worker_and_send worker_batch worker_start_stop"""
JOB_CONTROL = "send_unique worker_keep worker_progress job_counts jobs job cancel retry"
ALL = f"{BASIC} publish_unconfirmed worker_schedule {JOB_CONTROL}"
TOOLS = "publish get queues jobs cancel"

INTERFACES = [
    Interface("memory", _memory, ALL),
    Interface("file", _file, ALL, scale=0.6),
    Interface("shared", _shared, ALL, 5000, 0.5),
    Interface("minibroker", partial(_served, "minibroker"), ALL, 2000, 0.5),
    Interface("amqp", partial(_served, "amqp"), ALL, 2000, 0.5),
    Interface("rabbitmq", _rabbitmq, f"{BASIC} publish_unconfirmed", 2000, 0.4),
    Interface("redis", _redis, BASIC, 2000),
    Interface("postgresql", _postgresql, f"{BASIC} worker_schedule {JOB_CONTROL}", 2000, 0.3),
    Interface("mongodb", partial(_with_kombu, "mongodb"), BASIC, 1000, 0.3),
    Interface("nats", _nats, BASIC, 2000, 0.5),
    Interface("sqs", partial(_with_kombu, "ministack"), BASIC, 300, 0.1),
    Interface("servicebus", partial(_with_kombu, "azureservicebus"), BASIC, 300, 0.1),
    Interface("command", _command, TOOLS, scale=0),
    Interface("command_on_file", _command_on_file, TOOLS, scale=0),
    Interface("http", _http, f"{TOOLS} job_counts", scale=0.4),
]
