"""`/api/nodes` and `/api/auth/attempts`: the one node that there is, which is this process."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Callable
from dataclasses import fields
from operator import attrgetter
from typing import TYPE_CHECKING

from ...model.counts import Churn
from ...model.exchanges import TYPES
from ...model.gate import DISK, MEMORY
from ...version import __version__
from ..lists import detailed, listed
from ..node import Node
from ..request import ApiRequest, Handler, Resource
from ..stats import process
from ..to_json import Fields, Row

if TYPE_CHECKING:
    from ...broker.broker import Broker

DISK_FREE_LIMIT = 50_000_000
"""Bytes that RabbitMQ wants to be free by default. Here publishing stops when a write fails."""
MEMORY_PARTS = (
    "connection_readers", "connection_writers", "connection_channels", "connection_other",
    "queue_procs", "quorum_queue_procs", "stream_queue_procs", "stream_queue_replica_reader_procs",
    "stream_queue_coordinator_procs", "plugins", "metadata_store", "other_proc", "metrics",
    "mgmt_db", "mnesia", "quorum_ets", "metadata_store_ets", "other_ets", "binary", "msg_index",
    "code", "atom", "other_system", "allocated_unused", "reserved_unallocated",
)  # fmt: skip
"""What an Erlang system divides its memory into."""


def node_fields(node: Node) -> Fields[Broker]:
    """How the node is shown."""

    def with_rates(**numbers: Callable[[Broker], int]) -> Fields[Broker]:
        return node.with_rates(lambda _: "node", numbers)

    def memory_limit(broker: Broker) -> int:
        alarm = broker.host.alarm
        return process.machine_memory() if alarm is None else alarm.limit

    return {
        "name": lambda _: node.name,
        "type": lambda broker: "ram" if broker.directory is None else "disc",
        "running": lambda _: True,
        "being_drained": lambda _: False,
        "os_pid": lambda _: str(os.getpid()),
        "uptime": lambda _: node.uptime(),
        "processors": lambda _: os.cpu_count() or 1,
        "run_queue": lambda _: 0,
        **with_rates(mem_used=lambda _: process.memory_used()),
        "mem_calculation_strategy": lambda _: "rss",
        "mem_limit": memory_limit,
        "mem_alarm": lambda broker: MEMORY in (broker.host.gate.words or ""),
        **with_rates(disk_free=lambda broker: process.disk_free(broker.directory)),
        "disk_free_limit": lambda _: DISK_FREE_LIMIT,
        "disk_free_alarm": lambda broker: DISK in (broker.host.gate.words or ""),
        **with_rates(fd_used=lambda _: process.open_files()),
        "fd_total": lambda _: process.max_open_files(),
        **with_rates(sockets_used=_sockets),
        "sockets_total": lambda _: process.max_open_files(),
        **with_rates(proc_used=lambda _: threading.active_count()),
        "proc_total": lambda _: process.max_open_files(),
        "rates_mode": lambda _: "basic",
        "partitions": lambda _: [],
        "cluster_links": lambda _: [],
        "enabled_plugins": lambda _: ["rabbitmq_management"],
        "applications": lambda _: [
            {"name": "minibroker", "description": "MiniBroker", "version": __version__}
        ],
        "auth_mechanisms": lambda _: [
            {"name": name, "description": f"SASL {name}", "enabled": True}
            for name in ("PLAIN", "AMQPLAIN")
        ],
        "exchange_types": lambda _: exchange_types(),
        "contexts": lambda _: node.contexts(),
        "log_files": lambda _: [],
        "config_files": lambda _: [],
        "db_dir": lambda broker: broker.directory or "",
        "rabbitmq_version": lambda broker: broker.profile.version,
        "erlang_version": lambda _: node.python,
        **with_rates(
            **{each.name: attrgetter(f"host.churn.{each.name}") for each in fields(Churn)}
        ),
        "gc_num": lambda _: sum(each["collections"] for each in gc.get_stats()),
    }


def _sockets(broker: Broker) -> int:
    return sum(each.served is not None for each in broker.connections())


def exchange_types() -> list[Row]:
    """The types that an exchange may have."""
    return [
        {"name": name, "description": f"AMQP {name} exchange", "enabled": True} for name in TYPES
    ]


def _nodes(request: ApiRequest) -> object:
    return listed(request, [request.broker], node_fields(request.node))


def _node(request: ApiRequest) -> object:
    request.ensure_this_node()
    return detailed(request, request.broker, node_fields(request.node))


def _memory(request: ApiRequest) -> object:
    """The memory of the process. Python does not say which part is for what."""
    request.ensure_this_node()
    used = process.memory_used()
    parts = {**dict.fromkeys(MEMORY_PARTS, 0), "other_proc": used}
    total = {"rss": used, "allocated": used, "erlang": used}
    return {"memory": {**parts, "strategy": "rss", "total": total}}


def _relative_memory(request: ApiRequest) -> object:
    request.ensure_this_node()
    return {"memory": {**dict.fromkeys(MEMORY_PARTS, 0), "other_proc": 100}}


def login_attempts(broker: Broker) -> list[Row]:
    """How many attempts to log in failed, and how many succeeded, by protocol."""
    counts = broker.users.attempts
    return [
        {
            "protocol": protocol,
            "auth_attempts": counts[protocol, False] + counts[protocol, True],
            "auth_attempts_failed": counts[protocol, False],
            "auth_attempts_succeeded": counts[protocol, True],
        }
        for protocol in sorted({"amqp091", "http", *(protocol for protocol, _ in counts)})
    ]


def _attempts(request: ApiRequest) -> object:
    request.ensure_this_node()
    return login_attempts(request.broker)


def _attempts_by_source(request: ApiRequest) -> object:
    """RabbitMQ counts these only where `track_auth_attempt_source` is set."""
    request.ensure_this_node()
    return []


def _forget_attempts(request: ApiRequest) -> None:
    request.ensure_this_node()
    request.broker.users.attempts.clear()


ATTEMPTS: dict[str, Handler] = {"GET": _attempts, "DELETE": _forget_attempts}
RESOURCES = (
    Resource("/nodes", {"GET": _nodes}, "monitoring"),
    Resource("/nodes/{node}", {"GET": _node}, "monitoring"),
    Resource("/nodes/{node}/memory", {"GET": _memory}, "monitoring"),
    Resource("/nodes/{node}/memory/relative", {"GET": _relative_memory}, "monitoring"),
    Resource("/auth/attempts/{node}", ATTEMPTS, "monitoring"),
    Resource("/auth/attempts/{node}/source", ATTEMPTS | {"GET": _attempts_by_source}, "monitoring"),
)
