"""Routes that inspect a broker, publish, reset, manage snapshots and advance the clock.

All timers that are due have fired by the time a route responds.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import cast

from ...clock import parse_duration
from ...common.unix_time import utc_datetime
from ...common.urls import read_url
from ...errors import AMQPError, NotFound, PublisherBlocked
from ...snapshots import Snapshot
from ...wire.amqp import encode_properties
from ...wire.properties import FIELDS, Properties
from ..waiting.heartbeats import heartbeat_checks_suspended
from ..watching.messages import PublishedMessage
from . import views
from .endpoint import HttpError
from .routing import BODY_FIELDS, Request, Route
from .target import Target, connection_number

DEFAULT_LIMIT = 1000
"""The number of messages listed when the request has no `limit`."""
PUBLISH_TIMEOUT = 0.0
"""Seconds that a publish waits while publishers are blocked. Zero, so the request fails at once."""


def _queues(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    with vhost.lock:
        return {"queues": [views.queue_view(queue) for queue in vhost.queues.values()]}


def _queue(target: Target, request: Request) -> object:
    with target.broker._model.lock:
        queue = target.queue(request.vhost, request.name)
        consumers = [views.consumer_view(each) for each in queue.consumers.all]
        return {**views.queue_view(queue), "consumer_details": consumers}


def _messages(target: Target, request: Request) -> object:
    limit = request.integer("limit", DEFAULT_LIMIT)
    with target.broker._model.lock:
        test_vhost, name = target.at(request.vhost), target.queue(request.vhost, request.name).name
        ready, unacked = test_vhost.messages(name), test_vhost.unacked(name)
        return {
            "messages": [views.queued_view(each) for each in ready[:limit]],
            "unacked": [views.queued_view(each) for each in unacked[:limit]],
            "ready_count": len(ready),
            "unacked_count": len(unacked),
        }


def _purge(target: Target, request: Request) -> object:
    with target.broker._model.lock:
        return {"purged": target.queue(request.vhost, request.name).purge()}


def _exchanges(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    with vhost.lock:
        return {"exchanges": [views.exchange_view(each) for each in vhost.exchanges.values()]}


def _bindings(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    with vhost.lock:
        return {"bindings": views.bindings_view(vhost)}


def _connections(target: Target, request: Request) -> object:
    names = [request.vhost] if request.has("vhost") else list(target.broker.vhosts)
    with target.broker._model.lock:
        found = [each for name in names for each in target.vhost(name).connections]
        found.sort(key=connection_number)
        listed = [
            {"number": connection_number(each), **views.connection_view(each)} for each in found
        ]
        return {"connections": listed}


def _close_connection(target: Target, request: Request) -> object:
    with target.broker._model.lock:
        connection = target.connection(request.name)
    target.broker.close_connection(connection._address, "closed by the test")
    return {"closed": connection.name}


# -- Publishing


def _publish(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    exchange, key = request.string("exchange", ""), request.string("routing_key", "")
    body, properties = request.message_body() or b"", _properties(request)
    mandatory = request.boolean("mandatory")
    user = request.string("user", target.default_user())
    try:
        encode_properties(properties)  # an in-process broker would only warn
        with target.broker.connect(request.vhost, user) as connection:
            channel = connection.channel()
            with vhost.lock:
                channel.publish(exchange, key, body, properties, mandatory, PUBLISH_TIMEOUT)
                trails = reversed(target.broker.recorder.trails.values())
                latest = next(each.published for each in trails if each.published)
                return views.published_view(cast("PublishedMessage", latest))
    except NotFound as error:
        raise HttpError(404, error.reply_text) from None
    except AMQPError as error:
        raise HttpError(409, error.reply_text) from None
    except PublisherBlocked as error:
        raise HttpError(409, str(error)) from None
    except (TypeError, ValueError) as error:
        raise HttpError(400, f"cannot publish the message: {error}") from None


def _properties(request: Request) -> Properties:
    values = dict(request.table("properties"))
    headers = request.table("headers")
    if "body_json" in request.fields:
        values.setdefault("content_type", "application/json")
    for name, value in values.items():
        if name not in FIELDS or name == "headers":
            known = ", ".join(each for each in FIELDS if each != "headers")
            raise HttpError(400, f"unknown message property {name!r}; valid properties: {known}")
        expected_type = int if name in {"delivery_mode", "priority", "timestamp"} else str
        if not isinstance(value, expected_type) or isinstance(value, bool):
            expected = "a string" if expected_type is str else "an integer"
            raise HttpError(400, f"property {name!r} must be {expected}, got {value!r}")
    if "timestamp" in values:
        seconds = values["timestamp"]
        try:
            values["timestamp"] = utc_datetime(seconds)
        except OverflowError, ValueError:
            raise HttpError(
                400,
                f"property 'timestamp' must be a valid time in seconds since 1970, got {seconds}",
            ) from None
    return Properties(headers=headers or None, **values)


# -- Reset and virtual hosts


def _reset(target: Target, request: Request) -> object:
    target.reset()
    return _vhosts(target, request)


def _vhosts(target: Target, _: Request) -> dict[str, object]:
    return {"vhosts": [_vhost_view(target, name) for name in list(target.broker.vhosts)]}


def _vhost_view(target: Target, name: str) -> dict[str, object]:
    address = read_url(target.server.url)
    return {
        "name": name,
        "url": target.url(name),
        "native_url": target.url(name, native=True),
        "host": address.host,
        "port": address.port,
    }


def _add_vhost(target: Target, request: Request) -> object:
    name = request.string("name") if request.has("name") else target.unused_vhost_name()
    if name in target.broker.vhosts:
        raise HttpError(409, f"virtual host {name!r} already exists")
    try:
        target.add_vhost(name)
    except AMQPError as error:
        raise HttpError(400, f"invalid field 'name': {error}") from None
    return _vhost_view(target, name)


def _delete_vhost(target: Target, request: Request) -> object:
    if request.name == "/":
        raise HttpError(409, "cannot delete virtual host '/'; use POST /reset to empty it")
    target.at(request.name).close()
    return {"deleted": request.name}


BROKER_ROUTES = (
    Route(
        "GET",
        "/queues",
        _queues,
        "list the queues of a virtual host with their arguments and their `ready`, `unacked` and "
        "`consumers` counts",
        ("vhost",),
    ),
    Route("GET", "/queues/{name}", _queue, "show a queue and its consumers", ("vhost",)),
    Route(
        "GET",
        "/queues/{name}/messages",
        _messages,
        "list the ready `messages` and the `unacked` ones without removing them. Each has "
        "`body_base64`, and `body` if it is UTF-8",
        ("vhost", "limit"),
    ),
    Route("DELETE", "/queues/{name}/messages", _purge, "purge a queue", ("vhost",)),
    Route("GET", "/exchanges", _exchanges, "list the exchanges of a virtual host", ("vhost",)),
    Route(
        "GET",
        "/bindings",
        _bindings,
        "list the bindings of a virtual host, except those of the default exchange",
        ("vhost",),
    ),
    Route(
        "GET",
        "/connections",
        _connections,
        "list the connections with their channels and consumers",
        ("vhost",),
    ),
    Route(
        "DELETE",
        "/connections/{name}",
        _close_connection,
        "close a connection, given by name or number, with reply code 320, as an administrator "
        "would",
    ),
    Route(
        "POST",
        "/publish",
        _publish,
        "publish a message and report how it was routed",
        (
            "vhost",
            "exchange",
            "routing_key",
            *BODY_FIELDS,
            "properties",
            "headers",
            "mandatory",
            "user",
        ),
    ),
    Route(
        "POST",
        "/reset",
        _reset,
        "close all connections, delete all contents and clear the history; the clock is not "
        "reset. The reply is 409 if a fault has never fired",
    ),
    Route("GET", "/vhosts", _vhosts, "list the virtual hosts with their URLs"),
    Route(
        "POST",
        "/vhosts",
        _add_vhost,
        "create a virtual host and return its `url`, `host` and `port`; without a `name`, an "
        "unused one is generated",
        ("name",),
    ),
    Route(
        "DELETE", "/vhosts/{name}", _delete_vhost, "delete a virtual host and close its connections"
    ),
)


# -- Snapshots


def _snapshots(target: Target, _: Request) -> object:
    saved = list(target.snapshots.items())
    return {"snapshots": [_snapshot_view(name, each) for name, each in saved]}


def _snapshot_view(name: str, snapshot: Snapshot) -> dict[str, object]:
    queues = sum(len(vhost.queues) for vhost in snapshot.vhosts)
    return {"name": name, **views.time_view(snapshot.time), "queues": queues}


def _save(target: Target, request: Request) -> object:
    name = request.string("name")
    snapshot = target.snapshots[name] = target.broker.save()
    return _snapshot_view(name, snapshot)


def _restore(target: Target, request: Request) -> object:
    snapshot = target.snapshot(request.name)
    try:
        target.broker.restore(snapshot)
    except ValueError as error:
        raise HttpError(409, str(error)) from None
    return _snapshot_view(request.name, snapshot)


def _delete_snapshot(target: Target, request: Request) -> object:
    target.snapshot(request.name)
    target.snapshots.pop(request.name, None)
    return {"deleted": request.name}


SNAPSHOT_ROUTES = (
    Route("GET", "/snapshots", _snapshots, "list the saved snapshots"),
    Route("POST", "/snapshots", _save, "save the broker's entire state under a name", ("name",)),
    Route(
        "POST",
        "/snapshots/{name}/restore",
        _restore,
        "close all connections and restore a snapshot; 409 if the broker runs with `--data`",
    ),
    Route("DELETE", "/snapshots/{name}", _delete_snapshot, "delete a snapshot"),
)


# -- Clock

MAX_TIME_MS = 253_402_300_799_999
"""The last millisecond of the year 9999."""
CONSUMER_TIMEOUT = 0.25
"""The default time that consumers get at each deadline, in seconds. It is short because a test's
own client may be holding a delivery while it waits for the response.
"""


def _clock_view(target: Target, _: Request) -> dict[str, object]:
    now = target.broker.clock.now()
    deadline = target.deadline
    return {
        "now": now,
        "iso": views.iso_time(now),
        "next_deadline": deadline,
        "next_deadline_iso": None if deadline is None else views.iso_time(deadline),
    }


def _advance(target: Target, request: Request) -> object:
    by = request.fields.get("by")
    if not isinstance(by, str | int | float) or isinstance(by, bool):
        expected = "a duration such as '30m', '1h30m' or '250ms', or a number of seconds"
        raise HttpError(400, f"field 'by' must be {expected}, got {by!r}")
    return _advance_by(target, request, by)


def _advance_to_next(target: Target, request: Request) -> object:
    clock = target.manual_clock()
    deadline = target.deadline
    if deadline is None:
        raise HttpError(409, "there is no next deadline to advance to: no timer is pending")
    return _advance_by(target, request, f"{max(deadline - clock.now(), 0)}ms")


def _advance_by(target: Target, request: Request, by: str | float) -> object:
    heartbeats = request.boolean("heartbeats")
    timeout = request.number("timeout", CONSUMER_TIMEOUT)
    clock, waits = target.manual_clock(), target.broker._clock_waits
    assert waits is not None
    warnings: list[str] = []
    try:
        if clock.now() + parse_duration(by) > MAX_TIME_MS:
            raise ValueError(f"{by!r} would advance the clock beyond the year 9999")
        target.broker._ignores_missed_heartbeats = not heartbeats
        with (
            nullcontext() if heartbeats else heartbeat_checks_suspended(target.server),
            waits.for_other_processes(timeout, warnings.append),
        ):
            clock.advance(by)
    except ValueError as error:
        raise HttpError(400, f"invalid field 'by': {error}") from None
    finally:
        target.broker._ignores_missed_heartbeats = True
    if target.on_clock_advance is not None:
        target.on_clock_advance(clock.now())
    view = _clock_view(target, request)
    return {**view, "warning": warnings[0]} if warnings else view


CLOCK_ROUTES = (
    Route(
        "GET",
        "/clock",
        _clock_view,
        "show the current time (`now` in milliseconds since 1970, and `iso`) and the time of the "
        "next timer (`next_deadline`)",
    ),
    Route(
        "POST",
        "/clock/advance",
        _advance,
        "advance the clock `by` a duration, such as 1h30m or a number of seconds. With "
        "`heartbeats`, clients that miss theirs are disconnected. At each timer, consumers get "
        "`timeout` seconds (default 0.25) for their deliveries, or else the reply has a `warning`",
        ("by", "heartbeats", "timeout"),
    ),
    Route(
        "POST",
        "/clock/advance_to_next",
        _advance_to_next,
        "advance the clock to the next timer, which is at most a minute away while deliveries "
        "are unacked; 409 if no timer is pending",
        ("heartbeats", "timeout"),
    ),
)
