"""`/api/nodes` and `/api/auth/attempts`. The only node is this process."""

from __future__ import annotations

import gc
import os
import shutil
import ssl
import threading
from dataclasses import asdict
from pathlib import Path

from ...common.descriptors import max_open_files
from ...common.process_memory import machine_memory
from ...core.broker import CoreBroker
from ...model.exchanges import TYPES
from ...model.flow_control import DISK, DISK_WATERMARK, MEMORY, MEMORY_WATERMARK
from ...version import __version__
from ..lists import detailed, listed
from ..node import Node
from ..permissions import MONITORING
from ..process import memory_used, open_files
from ..request import ApiRequest, Handler, Resource
from ..to_json import Row

DISK_FREE_LIMIT = 50_000_000
"""RabbitMQ's default free disk space limit, in bytes.

It is reported, but not enforced, if the broker has no `disk_free_limit`.
"""
MEMORY_PARTS = (
    "connection_readers", "connection_writers", "connection_channels", "connection_other",
    "queue_procs", "quorum_queue_procs", "stream_queue_procs", "stream_queue_replica_reader_procs",
    "stream_queue_coordinator_procs", "plugins", "metadata_store", "other_proc", "metrics",
    "mgmt_db", "mnesia", "quorum_ets", "metadata_store_ets", "other_ets", "binary", "msg_index",
    "code", "atom", "other_system", "allocated_unused", "reserved_unallocated",
    "quorum_queue_dlx_procs",
)  # fmt: skip
"""The categories of RabbitMQ's memory breakdown."""


def node_row(node: Node) -> Row:
    """Return the JSON representation of the node."""
    broker, max_files = node.broker, max_open_files() or 0
    alarm, alarms = broker._model.alarm, broker._model.flow_control.blocked_reason or ""
    watermarks = broker._model.flow_control.watermarks
    mechanisms = node.settings.auth_mechanisms
    numbers = {
        "mem_used": memory_used(),
        "disk_free": shutil.disk_usage(broker.directory or Path.cwd()).free,
        "fd_used": open_files(),
        "sockets_used": sum(each._server_connection is not None for each in broker.connections()),
        "proc_used": threading.active_count(),
        **asdict(broker._model.churn),
    }
    with broker._model.lock:
        with_rates = node.rates.of("node", numbers)
    return {
        "name": node.name,
        "type": "ram" if broker.directory is None else "disc",
        "running": True,
        "being_drained": False,
        "os_pid": str(os.getpid()),
        "uptime": broker.clock.now() - broker.started_at,
        "processors": os.cpu_count() or 1,
        "run_queue": 0,
        **with_rates,
        "mem_calculation_strategy": "rss",
        "mem_limit": watermarks.get(MEMORY_WATERMARK, alarm.limit if alarm else machine_memory()),
        "mem_alarm": MEMORY in alarms,
        "disk_free_limit": watermarks.get(
            DISK_WATERMARK, broker.disk_free_limit or DISK_FREE_LIMIT
        ),
        "disk_free_alarm": DISK in alarms,
        "fd_total": max_files,
        "sockets_total": max_files,
        "proc_total": max_files,
        "rates_mode": "basic",
        "partitions": [],
        "cluster_links": [],
        "enabled_plugins": ["rabbitmq_management"],
        "applications": [
            {"name": "minibroker", "description": "MiniBroker", "version": __version__}
        ],
        "auth_mechanisms": [
            {"name": name, "description": f"SASL {name}", "enabled": name in mechanisms}
            for name in ("PLAIN", "AMQPLAIN")
        ],
        "exchange_types": exchange_types(),
        "contexts": node.contexts(),
        "log_files": [],
        "config_files": [],
        "db_dir": broker.directory or "",
        "rabbitmq_version": broker.profile.version,
        "erlang_version": node.python,
        "erlang_full_version": node.python,
        "crypto_lib_version": ssl.OPENSSL_VERSION,
        "gc_num": sum(each["collections"] for each in gc.get_stats()),
    }


def exchange_types() -> list[Row]:
    """List the supported exchange types."""
    return [
        {"name": name, "description": f"AMQP {name} exchange", "enabled": True} for name in TYPES
    ]


def _nodes(request: ApiRequest) -> object:
    return listed(request, [node_row(request.node)])


def _node(request: ApiRequest) -> object:
    memory = _memory(request) if request.query_flag("memory") else {}
    return detailed(request, node_row(request.node) | memory)


def _memory(_: ApiRequest) -> Row:
    """Report the process's memory, all as "other_proc" because Python provides no breakdown."""
    used = memory_used()
    total = {"rss": used, "allocated": used, "erlang": used}
    parts = {**dict.fromkeys(MEMORY_PARTS, 0), "other_proc": used}
    return {"memory": {**parts, "strategy": "rss", "total": total}}


def _relative_memory(_: ApiRequest) -> object:
    return {"memory": {**dict.fromkeys(MEMORY_PARTS, 0), "other_proc": 100, "total": 100}}


def login_attempts(broker: CoreBroker) -> list[Row]:
    """Return the numbers of failed and successful logins, by protocol."""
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


def _reset_attempts(request: ApiRequest) -> None:
    request.broker.users.attempts.clear()


ATTEMPTS: dict[str, Handler] = {
    "GET": lambda it: login_attempts(it.broker),
    "DELETE": _reset_attempts,
}
RESOURCES = (
    Resource("/nodes", {"GET": _nodes}, MONITORING),
    Resource("/nodes/{node}", {"GET": _node}, MONITORING),
    Resource("/nodes/{node}/memory", {"GET": _memory}, MONITORING),
    Resource("/nodes/{node}/memory/relative", {"GET": _relative_memory}, MONITORING),
    Resource("/auth/attempts/{node}", ATTEMPTS, MONITORING),
    # RabbitMQ counts attempts by source only if `track_auth_attempt_source` is set.
    Resource("/auth/attempts/{node}/source", ATTEMPTS | {"GET": lambda _: []}, MONITORING),
)
