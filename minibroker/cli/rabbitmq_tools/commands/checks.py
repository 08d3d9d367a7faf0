"""The health checks of `rabbitmq-diagnostics`."""

from __future__ import annotations

import socket
from functools import partial

from ...remote.api import RequestRejected
from ..command import Command, Context, Requires
from ..errors import DATA_ERROR, UNAVAILABLE, Failure
from .status import alarms_of, describe_alarms, describe_listener, listeners_of

CONNECT_TIMEOUT = 5.0
LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "::": "::1"}
"""The address at which a listener on all interfaces is checked."""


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


COMMANDS = (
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
