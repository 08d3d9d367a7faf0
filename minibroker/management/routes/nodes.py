"""The one node that there is: this process."""

from __future__ import annotations

import gc
import os
import threading
from dataclasses import fields
from typing import TYPE_CHECKING

from ...model.counts import Churn
from ...model.exchanges import TYPES
from ...model.gate import DISK, MEMORY
from ...model.queues import KINDS
from ...version import __version__
from ..asked import bad_request, not_found
from ..lists import Fields, detailed, listed
from ..resource import Answer, Resource
from ..stats import process

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...broker.broker import Broker
    from ..asked import Asked
    from ..node import Shown

LEAST_DISK = 50_000_000
"""Bytes that RabbitMQ wants to be free by default. Here publishing stops when a write fails."""


def node_fields(shown: Shown) -> Fields[Broker]:
    """How the node is shown."""
    profile = shown.profile

    def counted(name: str, get: Callable[[Broker], int]) -> Fields[Broker]:
        return shown.counted("node", lambda _: shown.node, name, get)

    def memory_limit(broker: Broker) -> int:
        alarm = broker.host.alarm
        return process.memory_there_is() if alarm is None else alarm.limit

    return {
        "name": lambda _: shown.node,
        "type": lambda broker: "ram" if broker.directory is None else "disc",
        "running": lambda _: True,
        "being_drained": lambda _: False,
        "os_pid": lambda _: str(os.getpid()),
        "uptime": lambda _: shown.uptime(),
        "processors": lambda _: os.cpu_count() or 1,
        "run_queue": lambda _: 0,
        **counted("mem_used", lambda _: process.memory_used()),
        "mem_calculation_strategy": lambda _: "rss",
        "mem_limit": memory_limit,
        "mem_alarm": lambda broker: MEMORY in (broker.host.gate.words or ""),
        **counted("disk_free", lambda broker: process.disk_free(broker.directory)),
        "disk_free_limit": lambda _: LEAST_DISK,
        "disk_free_alarm": lambda broker: DISK in (broker.host.gate.words or ""),
        **counted("fd_used", lambda _: process.open_files()),
        "fd_total": lambda _: process.most_files(),
        **counted("sockets_used", _sockets),
        "sockets_total": lambda _: process.most_files(),
        **counted("proc_used", lambda _: threading.active_count()),
        "proc_total": lambda _: process.most_files(),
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
        "contexts": lambda _: shown.contexts(),
        "log_files": lambda _: [],
        "config_files": lambda _: [],
        "db_dir": lambda broker: broker.directory or "",
        "rabbitmq_version": lambda _: profile.version,
        "erlang_version": lambda _: shown.python,
        **{
            name: field
            for each in fields(Churn)
            for name, field in counted(each.name, _churn(each.name)).items()
        },
        "gc_num": lambda _: sum(each["collections"] for each in gc.get_stats()),
    }


def _sockets(broker: Broker) -> int:
    return sum(each.served is not None for each in broker.connections())


def _churn(name: str) -> Callable[[Broker], int]:
    return lambda broker: int(getattr(broker.host.churn, name))


def exchange_types() -> list[dict[str, object]]:
    """The types that an exchange may have."""
    return [
        {"name": name, "description": f"AMQP {name} exchange", "enabled": True} for name in TYPES
    ]


def _nodes(asked: Asked) -> object:
    return listed(asked, [asked.broker], asked.shown.fields(node_fields))


def _ensure_this(asked: Asked) -> None:
    if asked.names["node"] != asked.shown.node:
        raise not_found()


def _node(asked: Asked) -> object:
    _ensure_this(asked)
    return detailed(asked, asked.broker, asked.shown.fields(node_fields))


PARTS = (
    "connection_readers", "connection_writers", "connection_channels", "connection_other",
    "queue_procs", "quorum_queue_procs", "stream_queue_procs", "stream_queue_replica_reader_procs",
    "stream_queue_coordinator_procs", "plugins", "metadata_store", "other_proc", "metrics",
    "mgmt_db", "mnesia", "quorum_ets", "metadata_store_ets", "other_ets", "binary", "msg_index",
    "code", "atom", "other_system", "allocated_unused", "reserved_unallocated",
)  # fmt: skip
"""What an Erlang system divides its memory into."""


def _memory(asked: Asked) -> object:
    """The memory of the process. Python does not say which part is for what."""
    _ensure_this(asked)
    used = process.memory_used()
    total = {"rss": used, "allocated": used, "erlang": used}
    return {
        "memory": {**dict.fromkeys(PARTS, 0), "other_proc": used, "strategy": "rss", "total": total}
    }


def _relative_memory(asked: Asked) -> object:
    _ensure_this(asked)
    return {"memory": {**dict.fromkeys(PARTS, 0), "other_proc": 100}}


# -- attempts to log in


def attempts(broker: Broker) -> dict[str, tuple[int, int]]:
    """How many failed, and how many succeeded, by protocol."""
    counts = broker.users.attempts
    protocols = sorted({"amqp091", "http", *(protocol for protocol, _ in counts)})
    return {each: (counts[each, False], counts[each, True]) for each in protocols}


def _attempts(asked: Asked) -> object:
    _ensure_this(asked)
    return [
        {
            "protocol": protocol,
            "auth_attempts": failed + succeeded,
            "auth_attempts_failed": failed,
            "auth_attempts_succeeded": succeeded,
        }
        for protocol, (failed, succeeded) in attempts(asked.broker).items()
    ]


def _attempts_by_source(asked: Asked) -> object:
    """RabbitMQ counts these only where `track_auth_attempt_source` is set."""
    _ensure_this(asked)
    return []


def _forget_attempts(asked: Asked) -> None:
    _ensure_this(asked)
    asked.broker.users.attempts.clear()


# -- what a version has


def _features(_: Asked) -> object:
    """Types of queues, which were features that had to be enabled once."""
    return [
        {
            "name": f"{kind}_queue",
            "desc": f"Support queues of type `{kind}`",
            "doc_url": "",
            "state": "enabled",
            "stability": "stable",
            "provided_by": "rabbit",
        }
        for kind in KINDS
        if kind != "classic"
    ]


def _enable(asked: Asked) -> None:
    if asked.names["name"] not in {f"{kind}_queue" for kind in KINDS}:
        raise bad_request("there is no such feature flag")


def _rebalance(_: Asked) -> None:
    """With one node every queue is where it belongs."""


def _nothing(_: Asked) -> object:
    return []


ATTEMPTS: dict[str, Answer] = {"GET": _attempts, "DELETE": _forget_attempts}
RESOURCES = (
    Resource("/nodes", {"GET": _nodes}, "monitoring"),
    Resource("/nodes/{node}", {"GET": _node}, "monitoring"),
    Resource("/nodes/{node}/memory", {"GET": _memory}, "monitoring"),
    Resource("/nodes/{node}/memory/relative", {"GET": _relative_memory}, "monitoring"),
    Resource("/auth/attempts/{node}", ATTEMPTS, "monitoring"),
    Resource("/auth/attempts/{node}/source", ATTEMPTS | {"GET": _attempts_by_source}, "monitoring"),
    Resource("/feature-flags", {"GET": _features}, "administrator"),
    Resource("/feature-flags/{name}/enable", {"PUT": _enable}, "administrator"),
    Resource("/deprecated-features", {"GET": _nothing}, "administrator"),
    Resource("/deprecated-features/used", {"GET": _nothing}, "administrator"),
    Resource("/rebalance/queues", {"POST": _rebalance}, "administrator"),
    Resource("/extensions", {"GET": _nothing}),
)
