"""The health checks of `rabbitmq-diagnostics` and `rabbitmqctl`."""

from __future__ import annotations

import re
import socket
from functools import partial

from ....admin.api import RequestRejected
from ..command import Command, Context, Requires
from ..errors import DATA_ERROR, SOFTWARE, UNAVAILABLE, USAGE, Failure
from ..local_node import LOOPBACK_OF
from .status import alarms_of, describe_alarms, describe_listener, listeners_of

CONNECT_TIMEOUT = 5.0
EVAL_HEALTH_CHECK = [
    "rabbit:is_booted",
    "node",
    "rabbit:alarms",
    "rabbit_networking:active_listeners",
]
"""The Erlang functions that a widely copied Docker health check calls."""
EVAL_HEALTHY = "rabbitmq_node_is_healthy"


def _running_state(context: Context) -> str:
    if context.node.description["running"]:
        state = "is fully booted and running"
    else:
        state = "is not running or has not fully booted yet (check with is_booting)"
    return f"RabbitMQ on node {context.node_name} {state}"


def _check_running(context: Context) -> None:
    context.out.banner(f"Checking if RabbitMQ is running on node {context.node_name} ...")
    if not context.node.description["running"]:
        raise Failure(UNAVAILABLE, _running_state(context))
    context.out.result(_running_state(context))


def _is_running(context: Context) -> None:
    context.out.banner(f"Asking node {context.node_name} for its status ...")
    context.out.result(_running_state(context))


def _server_version(context: Context) -> None:
    context.out.banner(f"Asking node {context.node_name} for its RabbitMQ version...")
    version = context.node.description["version"]
    context.out.result(version, {"result": "ok", "value": version})


def _listeners(context: Context) -> None:
    name, listeners = context.node_name, listeners_of(context)
    context.out.banner(f"Asking node {name} to report its protocol listeners ...")
    text = "\n".join(f"Interface: {describe_listener(each)}" for each in listeners)
    context.out.result(text, {"listeners": listeners, "node": name, "result": "ok"})


def _check_port_connectivity(context: Context) -> None:
    name, listeners = context.node_name, listeners_of(context)
    context.out.banner(
        f"Testing TCP connections to all active listeners on node {name} using hostname "
        "resolution ..."
    )
    hosts = {each["port"]: each["interface"].strip("[]") for each in reversed(listeners)}
    for port, host in sorted(hosts.items()):
        context.out.banner(f"Will connect to {name.partition('@')[2]}:{port}")
        try:
            socket.create_connection((LOOPBACK_OF.get(host, host), port), CONNECT_TIMEOUT).close()
        except OSError as error:
            raise Failure(UNAVAILABLE, f"cannot connect to port {port}: {error}") from None
    context.out.result(
        f"Successfully connected to ports {', '.join(map(str, sorted(hosts)))} on node {name} "
        "(using node hostname resolution)",
        {"result": "ok", "node": name, "ports": sorted(hosts)},
    )


def _check_listener(kind: str, context: Context, value: str) -> None:
    name = context.node_name
    if kind == "port" and not value.isdecimal():
        raise Failure(DATA_ERROR, f"{value!r} is not a port number")
    where = "on" if kind == "port" else "for"
    context.out.banner(
        f"Asking node {name} if there's an active listener {where} {kind} {value} ..."
    )
    try:
        context.node.get("health", "checks", f"{kind}-listener", value)
    except RequestRejected:
        found = ", ".join(sorted({str(each[kind]) for each in listeners_of(context)}))
        raise Failure(
            UNAVAILABLE, f"No listener for {kind} {value} is active on node {name}. Found: {found}"
        ) from None
    context.out.result(
        f"A listener for {kind} {value} is running on node {name}.",
        {"result": "ok", "node": name, kind: int(value) if kind == "port" else value},
    )


def _check_alarms(absent: str, context: Context) -> None:
    name = context.node_name
    context.out.banner(f"Asking node {name} to report any local resource alarms ...")
    if alarms := alarms_of(context):
        raise Failure(UNAVAILABLE, "\n".join(describe_alarms(alarms)))
    context.out.result(f"Node {name} reported {absent}", {"result": "ok"})


def _check_virtual_hosts(context: Context) -> None:
    name = context.node_name
    context.out.banner(f"Checking if all vhosts are running on node {name} ...")
    context.out.result(f"Node {name} reported all vhosts as running", {"result": "ok"})


def _alarms(context: Context) -> None:
    name, alarms = context.node_name, alarms_of(context)
    context.out.banner(f"Asking node {name} to report any known resource alarms ...")
    lines = describe_alarms(alarms) or [f"Node {name} reported no alarms, local or clusterwide"]
    context.out.result("\n".join(lines), {"alarms": alarms, "node": name, "result": "ok"})


def _is_booting(context: Context) -> None:
    context.out.banner(f"Asking node {context.node_name} for its boot status ...")
    context.node.perform("describe")  # replies only after the node has booted
    context.out.result(
        f"RabbitMQ on node {context.node_name} is fully booted (check with is_running), stopped or "
        "has not started booting yet"
    )


def _await_online_nodes(context: Context, count: str) -> None:
    if not count.isdecimal():
        raise Failure(DATA_ERROR, f"{count!r} is not a number of nodes")
    context.out.banner(
        f"Will wait for at least {count} nodes to join the cluster of {context.node_name}. "
        f"Timeout: {context.timeout or 300:.0f} seconds."
    )
    if int(count) > 1:
        raise Failure(SOFTWARE, "MiniBroker does not support clustering; there is only one node")


def _eval(context: Context, expression: str) -> None:
    code = "".join(expression.split())
    calls = [word[:-1] for word in re.findall(r"[\w:]+\(?", code) if word.endswith("(")]
    if code == "node().":
        context.out.result(context.node_name)
    elif calls != EVAL_HEALTH_CHECK or not code.endswith(f",{EVAL_HEALTHY}."):
        raise Failure(USAGE, "eval is not supported for this code: MiniBroker cannot run Erlang")
    elif alarms := alarms_of(context):
        raise Failure(SOFTWARE, "\n".join(describe_alarms(alarms)))
    else:
        context.out.result(EVAL_HEALTHY)


CTL_COMMANDS = (
    Command("await_online_nodes <count>", _await_online_nodes),
    Command("eval <expression>", _eval),
)
COMMANDS = (
    Command("alarms", _alarms),
    Command("is_booting", _is_booting, Requires.NOTHING),
    Command("check_running", _check_running, Requires.NOTHING),
    Command("is_running", _is_running, Requires.NOTHING),
    Command("server_version", _server_version, Requires.NOTHING),
    Command("listeners", _listeners),
    Command("check_port_connectivity", _check_port_connectivity),
    Command("check_port_listener <port>", partial(_check_listener, "port")),
    Command("check_protocol_listener <protocol>", partial(_check_listener, "protocol")),
    Command("check_local_alarms", partial(_check_alarms, "no local alarms")),
    Command("check_alarms", partial(_check_alarms, "no alarms, local or clusterwide")),
    Command("check_virtual_hosts", _check_virtual_hosts),
)
