"""The target of one round: a private broker or backend behind a proxy that drops connections."""

from __future__ import annotations

import secrets
import tempfile
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from minibroker import Broker
from minibroker_client import Connection

from ..support.proxy import Proxy
from ..support.servers.shared import shared_server

BROKERS = ["memory", "log", "amqp", "minibroker"]
BACKENDS = ["redis", "nats"]
TIMEOUT = 20
"""Seconds before a wait fails. It is short so that a stuck round does not use up a stress run."""
FAST_RETRY = {"interval_start": 0.001, "interval_step": 0.001, "interval_max": 0.005}
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


@dataclass
class Target:
    """A target with the queues `a` and `b`. A broker also has `full`, which nacks all messages."""

    url_or_broker: Any
    options: dict[str, Any]
    proxy: Proxy | None
    keys: list[str]
    """The routing keys to use: `a` is confirmed, `nowhere` is returned and `full` is nacked."""

    def connect(self, **options) -> Connection:
        return Connection(self.url_or_broker, transport_options={**self.options, **options})


@contextmanager
def open_target(kind: str, lease: float):
    with ExitStack() as stack:
        options, keys, proxy = {}, ["a", "nowhere", "full"], None
        if kind in BACKENDS:
            options, keys = {"prefix": f"t{secrets.token_hex(6)}", "lease": lease}, keys[:2]
            proxy = stack.enter_context(Proxy(shared_server(kind).port))
        else:
            data = stack.enter_context(tempfile.TemporaryDirectory()) if kind == "log" else None
            url_or_broker = stack.enter_context(Broker(data=data))
            if kind not in {"memory", "log"}:
                proxy = stack.enter_context(Proxy(urlsplit(url_or_broker.listen().url).port))
        target = Target(url_or_broker if proxy is None else proxy.url(kind), options, proxy, keys)
        with target.connect() as connection:
            channel = connection.default_channel
            channel.declare_queue("a", durable=True)
            channel.declare_queue("b", durable=True)
            if "full" in keys:
                channel.declare_queue("full", durable=True, arguments=FULL)
        yield target
