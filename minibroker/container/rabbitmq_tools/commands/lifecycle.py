"""The commands that stop, start and reset a node, or wait for it."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import Any

from ...rabbitmqadmin.notices import warn
from ..command import Command, Context, Requires
from ..errors import TIMED_OUT, UNAVAILABLE, USAGE, Failure, NodeDown

WAIT_TIMEOUT = 10.0
"""Seconds to wait for a node that may just have been started, unless `--timeout` is given."""
POLL_INTERVAL = 0.02
APPLICATIONS = "'rabbit_and_plugins'"


def _perform(operation: str, banner: str, context: Context) -> None:
    context.out.banner(banner.format(context.node_name))
    context.node.perform(operation)


def _halt(context: Context) -> None:
    saved = context.directory.stopped_state
    if context.node.perform("stop", until_exit=True) and not saved.exists():
        warn(f"the node will restart empty, because it could not write {saved}; is the disk full?")


def _stop(context: Context, *_: str) -> None:
    context.out.banner(f"Stopping and halting node {context.node_name} ...")
    try:
        _halt(context)
    except NodeDown:
        if "idempotent" not in context.options:
            raise


def _shutdown(context: Context) -> None:
    name, pid = context.node_name, context.node.description["pid"]
    context.out.banner(f"Shutting down RabbitMQ node {name} running at PID {pid}")
    context.out.banner(f"Waiting for PID {pid} to terminate")
    _halt(context)
    context.out.banner(f"RabbitMQ node {name} running at PID {pid} successfully shut down")


def _poll(context: Context, until_running: bool) -> dict[str, Any] | None:
    """Return the node's description once the node or its application is up; `None` on timeout."""
    end = time.monotonic() + (WAIT_TIMEOUT if context.timeout is None else context.timeout)
    while True:
        with suppress(NodeDown):
            found: dict[str, Any] = context.node.perform("describe")
            if found["running"] or not until_running:
                return found
        if time.monotonic() >= end:
            return None
        time.sleep(POLL_INTERVAL)


def _await_startup(context: Context) -> None:
    found = _poll(context, until_running=False)
    if found is None:
        raise NodeDown(context.node_name)
    if not found["running"]:
        raise Failure(UNAVAILABLE, "rabbit_is_not_running")
    if context.out.is_json:
        context.out.result("", {"node": context.node_name, "result": "ok"})


def _wait(context: Context, pid_file: str | None = None) -> None:
    """Wait for the node. The file is not read, because scripts name RabbitMQ's default path."""
    out, name = context.out, context.node_name
    if pid_file is not None:
        out.banner(f"Waiting for pid file '{pid_file}' to appear")
    elif "pid" not in context.options:
        raise Failure(USAGE, "a pid file or --pid is required")
    found = _poll(context, until_running=True)
    if found is None:
        raise Failure(TIMED_OUT, f"operation wait on node {name} timed out")
    pid = context.options.get("pid", found["pid"])
    if pid_file is not None:
        out.banner(f"pid is {pid}")
    out.banner(
        f"Waiting for erlang distribution on node '{name}' while OS process '{pid}' is running\n"
        f"Waiting for applications {APPLICATIONS} to start on node '{name}'\n"
        f"Applications {APPLICATIONS} are running on node '{name}'"
    )


def _enable_feature_flag(context: Context, name: str) -> None:
    """Check that a feature flag exists. MiniBroker's are always enabled."""
    which = "all feature flags" if name == "all" else f'feature flag "{name}"'
    context.out.banner(f"Enabling {which} ...")
    if name not in {"all", *(flag["name"] for flag in context.node.get("feature-flags"))}:
        raise Failure(USAGE, f"the feature flag {name!r} is not supported")


COMMANDS = (
    Command(
        "stop_app",
        partial(_perform, "stop_app", "Stopping rabbit application on node {} ..."),
        Requires.NOTHING,
    ),
    Command("start_app", partial(_perform, "start_app", "Starting node {} ..."), Requires.NOTHING),
    Command("reset", partial(_perform, "reset", "Resetting node {} ..."), Requires.STOPPED_APP),
    Command(
        "force_reset",
        partial(_perform, "reset", "Forcefully resetting node {} ..."),
        Requires.STOPPED_APP,
    ),
    Command("stop [<pid_file>] [--idempotent]", _stop, Requires.NOTHING),
    Command("shutdown [--wait] [--no-wait]", _shutdown, Requires.NOTHING),
    Command("await_startup", _await_startup, Requires.NOTHING),
    Command("wait [<pid_file>] [--pid PID]", _wait, Requires.NOTHING),
    Command("enable_feature_flag <flag> [--opt-in] [--experimental]", _enable_feature_flag),
)
