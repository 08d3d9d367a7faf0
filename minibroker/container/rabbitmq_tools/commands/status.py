"""The commands that both `rabbitmqctl` and `rabbitmq-diagnostics` have for a node's status."""

from __future__ import annotations

import os
import platform
from collections.abc import Iterable, Mapping
from typing import Any

from ....model.profile import DEFAULT, parse_profile
from ....node.plugins import with_dependencies
from ....server.protocols import PROTOCOLS
from ....version import __version__
from ..command import Command, Context, Requires
from ..errors import NodeDown

PURPOSES = {
    **{each.name: each.title for each in PROTOCOLS},
    **{
        each.name_with(True): f"{each.title} {'with' if each.carries else 'over'} TLS"
        for each in PROTOCOLS
    },
    "https": "HTTP API over TLS (HTTPS)",
    "https/prometheus": "Prometheus exporter API over TLS (HTTPS)",
}
NONE = ("(none)",)


def rabbitmq_version(context: Context) -> str:
    """Return the RabbitMQ version that the node emulates, or would emulate if it were running."""
    try:
        return str(context.node.description["version"])
    except NodeDown:
        return parse_profile(os.environ.get("MINIBROKER_PROFILE") or DEFAULT).version


def listeners_of(context: Context) -> list[dict[str, Any]]:
    """Return the node's TCP listeners in the JSON format of the tools."""
    return [
        {
            "node": context.node_name,
            "port": each["port"],
            "protocol": each["protocol"],
            "interface": f"[{address}]" if ":" in (address := each["ip_address"]) else address,
            "purpose": PURPOSES.get(each["protocol"], each["protocol"]),
        }
        for each in context.node.get("overview", columns="listeners")["listeners"]
        if each["port"]
    ]


def describe_listener(listener: Mapping[str, Any]) -> str:
    """Return the text for a listener, which follows the word "interface"."""
    return "{interface}, port: {port}, protocol: {protocol}, purpose: {purpose}".format(**listener)


def alarms_of(context: Context) -> list[dict[str, str]]:
    """Return the resource alarms that are in effect."""
    (node,) = context.node.get("nodes", columns="mem_alarm,disk_free_alarm")
    return [
        {"node": context.node_name, "type": "resource_limit", "resource": resource}
        for resource, key in (("memory", "mem_alarm"), ("disk", "disk_free_alarm"))
        if node[key]
    ]


def describe_alarms(alarms: Iterable[Mapping[str, str]]) -> list[str]:
    """Return a line for each alarm."""
    names = {"memory": "Memory", "disk": "Free disk space"}
    return [f"{names[each['resource']]} alarm on node {each['node']}" for each in alarms]


def _sections(sections: Mapping[str, Iterable[str]]) -> str:
    return "\n\n".join("\n".join([title, "", *lines]) for title, lines in sections.items())


def _gigabytes(size: float) -> str:
    return f"{round(size / 1e9, 4)} gb"


def _describe_watermark(setting: Mapping[str, float], limit: int) -> str:
    share = setting.get("relative")
    shown = _gigabytes(limit) if share is None else f"{share} of available memory"
    return f"Memory high watermark setting: {shown}, computed to: {_gigabytes(limit)}"


def _status(context: Context) -> None:
    context.out.banner(f"Status of node {context.node_name} ...")
    (node,) = context.node.get("nodes")
    totals = context.node.get("overview", columns="object_totals")["object_totals"]
    vhosts = len(context.node.get("vhosts", columns="name"))
    watermark = context.node.perform("memory_watermark")
    status = {
        "pid": context.node.description["pid"],
        "os": platform.system(),
        "uptime": node["uptime"] // 1000,
        "is_under_maintenance": False,
        "rabbitmq_version": rabbitmq_version(context),
        "product_name": "MiniBroker",
        "product_version": __version__,
        "erlang_version": node["erlang_version"],
        "active_plugins": sorted(with_dependencies(context.node.description["plugins"])),
        "data_directory": node["db_dir"],
        "alarms": alarms_of(context),
        "memory": {"strategy": "rss", "total": {"rss": node["mem_used"]}},
        "vm_memory_high_watermark_setting": watermark,
        "vm_memory_high_watermark_limit": node["mem_limit"],
        "disk_free_limit": node["disk_free_limit"],
        "disk_free": node["disk_free"],
        "totals": {
            "virtual_host_count": vhosts,
            "connection_count": totals["connections"],
            "queue_count": totals["queues"],
        },
        "listeners": listeners_of(context),
    }
    sections = {
        "Runtime": [
            f"OS PID: {status['pid']}",
            f"OS: {status['os']}",
            f"Uptime (seconds): {status['uptime']}",
            "Is under maintenance?: false",
            "Product name: MiniBroker",
            f"Product version: {__version__}",
            f"RabbitMQ version: {status['rabbitmq_version']}",
            f"Node name: {context.node_name}",
        ],
        "Plugins": ["Enabled plugins:", "", *(f" * {each}" for each in status["active_plugins"])],
        "Data directory": [f"Node data directory: {node['db_dir'] or '(in memory)'}"],
        "Alarms": describe_alarms(status["alarms"]) or NONE,
        "Memory": [
            f"Total memory used: {_gigabytes(node['mem_used'])}",
            "Calculation strategy: rss",
            _describe_watermark(watermark, node["mem_limit"]),
        ],
        "Free Disk Space": [
            f"Low free disk space watermark: {_gigabytes(node['disk_free_limit'])}",
            f"Free disk space: {_gigabytes(node['disk_free'])}",
        ],
        "Totals": [
            f"Connection count: {totals['connections']}",
            f"Queue count: {totals['queues']}",
            f"Virtual host count: {vhosts}",
        ],
        "Listeners": [f"Interface: {describe_listener(each)}" for each in status["listeners"]],
    }
    context.out.result(_sections(sections), status)


def _cluster_status(context: Context) -> None:
    name, version = context.node_name, rabbitmq_version(context)
    context.out.banner(f"Cluster status of node {name} ...")
    cluster = context.node.get("cluster-name")["name"]
    alarms, listeners = alarms_of(context), listeners_of(context)
    status = {
        "cluster_name": cluster,
        "disk_nodes": [name],
        "ram_nodes": [],
        "running_nodes": [name],
        "versions": {name: {"rabbitmq_name": "RabbitMQ", "rabbitmq_version": version}},
        "maintenance_status": {name: "not under maintenance"},
        "alarms": alarms,
        "partitions": {},
        "listeners": {name: listeners},
    }
    sections = {
        "Basics": [f"Cluster name: {cluster}"],
        "Disk Nodes": [name],
        "Running Nodes": [name],
        "Versions": [f"{name}: RabbitMQ {version} on MiniBroker {__version__}"],
        "Maintenance status": [f"Node: {name}, status: not under maintenance"],
        "Alarms": describe_alarms(alarms) or NONE,
        "Network Partitions": NONE,
        "Listeners": [f"Node: {name}, interface: {describe_listener(each)}" for each in listeners],
    }
    context.out.result(_sections(sections), status)


def _ping(context: Context) -> None:
    context.out.banner(
        f"Will ping {context.node_name}. This only checks if the OS process is running and "
        f"registered with epmd. Timeout: {(context.timeout or 60) * 1000:.0f} ms."
    )
    context.node.perform("describe")
    context.out.result("Ping succeeded")


def _node_health_check(context: Context) -> None:
    context.out.banner(
        "This command is DEPRECATED and is a no-op. It will be removed in a future version. \n"
        "Use one of the options covered in https://www.rabbitmq.com/monitoring.html#health-checks "
        "instead."
    )


def _version(context: Context) -> None:
    version = rabbitmq_version(context)
    context.out.result(version, {"result": "ok", "value": version})


COMMANDS = (
    Command("status", _status),
    Command("cluster_status", _cluster_status),
    Command("ping", _ping, Requires.NOTHING),
    Command("node_health_check", _node_health_check),
    Command("version", _version, Requires.NOTHING),
)
