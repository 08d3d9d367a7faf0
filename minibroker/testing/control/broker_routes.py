"""Routes that inspect a broker, publish, reset, manage snapshots and advance the clock.

All timers that are due have fired by the time a route responds.
"""

from __future__ import annotations

from contextlib import nullcontext
from datetime import UTC, datetime

from ...clock import parse_duration
from ...errors import AMQPError, NotFound, PublisherBlocked
from ...wire.amqp import encode_properties
from ...wire.properties import FIELDS, Properties
from ..snapshots import Snapshot
from ..waiting.heartbeats import excused
from . import views
from .endpoint import HttpError
from .routing import BODIES, Request, Route
from .target import Target, number_of

DEFAULT_LIMIT = 1000
"""The number of messages listed when the request has no `limit`."""
AT_ONCE = 0.0
"""Seconds that a publish waits while publishers are blocked. Zero, so the request fails at once."""


def _queues(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    with vhost.guard:
        return {"queues": [views.of_queue(queue) for queue in vhost.queues.values()]}


def _queue(target: Target, request: Request) -> object:
    with target.broker.model.guard:
        queue = target.queue(request.vhost, request.name)
        consumers = [views.of_consumer(each) for each in queue.consumers.all]
        return {**views.of_queue(queue), "consumer_details": consumers}


def _messages(target: Target, request: Request) -> object:
    limit = request.count("limit", DEFAULT_LIMIT)
    with target.broker.model.guard:
        where, name = target.at(request.vhost), target.queue(request.vhost, request.name).name
        ready, unacked = where.messages(name), where.unacked(name)
        return {
            "messages": [views.of_queued(each) for each in ready[:limit]],
            "unacked": [views.of_queued(each) for each in unacked[:limit]],
            "ready_count": len(ready),
            "unacked_count": len(unacked),
        }


def _purge(target: Target, request: Request) -> object:
    with target.broker.model.guard:
        return {"purged": target.queue(request.vhost, request.name).purge()}


def _exchanges(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    with vhost.guard:
        return {"exchanges": [views.of_exchange(each) for each in vhost.exchanges.values()]}


def _bindings(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    with vhost.guard:
        return {"bindings": views.of_bindings(vhost)}


def _connections(target: Target, request: Request) -> object:
    names = [request.vhost] if request.has("vhost") else list(target.broker.vhosts)
    with target.broker.model.guard:
        found = [each for name in names for each in target.vhost(name).connections]
        found.sort(key=number_of)
        listed = [{"number": number_of(each), **views.of_connection(each)} for each in found]
        return {"connections": listed}


def _close_connection(target: Target, request: Request) -> object:
    with target.broker.model.guard:
        gone = target.connection(request.name)
    target.broker.close_connection(gone.address, "closed by the test")
    return {"closed": gone.name}


# -- Publishing


def _publish(target: Target, request: Request) -> object:
    vhost = target.vhost(request.vhost)
    exchange, key = request.text("exchange", ""), request.text("routing_key", "")
    body, properties = request.content() or b"", _properties(request)
    mandatory = request.flag("mandatory")
    user = request.text("user", target.user())
    try:
        encode_properties(properties)  # an in-process broker would only warn
        with target.broker.connect(request.vhost, user) as connection:
            channel = connection.channel()
            with vhost.guard:
                channel.publish(exchange, key, body, properties, mandatory, AT_ONCE)
                trails = reversed(target.broker.recorder.trails.values())
                return views.of_published(next(each.published for each in trails if each.published))
    except NotFound as error:
        raise HttpError(404, error.reply_text) from None
    except (AMQPError, PublisherBlocked) as error:
        raise HttpError(409, getattr(error, "reply_text", str(error))) from None
    except (TypeError, ValueError) as error:
        raise HttpError(400, f"this cannot be published: {error}") from None


def _properties(request: Request) -> Properties:
    said = dict(request.table("properties"))
    headers = request.table("headers")
    if "body_json" in request.fields:
        said.setdefault("content_type", "application/json")
    for name, value in said.items():
        if name not in FIELDS or name == "headers":
            known = ", ".join(each for each in FIELDS if each != "headers")
            raise HttpError(400, f"a message has no property {name!r}; it has {known}")
        wanted = int if name in {"delivery_mode", "priority", "timestamp"} else str
        if not isinstance(value, wanted) or isinstance(value, bool):
            what = "a text" if wanted is str else "a whole number"
            raise HttpError(400, f"property {name!r} is {value!r}: {what} is wanted")
    if "timestamp" in said:
        seconds = said["timestamp"]
        try:
            said["timestamp"] = datetime.fromtimestamp(seconds, UTC)
        except (OverflowError, ValueError, OSError):
            raise HttpError(400, f"property 'timestamp' is {seconds}: seconds since 1970") from None
    return Properties(headers=headers or None, **said)


# -- Reset and virtual hosts


def _reset(target: Target, request: Request) -> object:
    unused = target.take_unused_faults()
    target.reset()
    return {**_vhosts(target, request), "never_happened": unused}


def _vhosts(target: Target, _: Request) -> dict[str, object]:
    return {"vhosts": [_vhost_view(target, name) for name in list(target.broker.vhosts)]}


def _vhost_view(target: Target, name: str) -> dict[str, str]:
    return {"name": name, "url": target.url(name), "native_url": target.url(name, native=True)}


def _add_vhost(target: Target, request: Request) -> object:
    name = request.text("name") if request.has("name") else target.fresh_name()
    if name in target.broker.vhosts:
        raise HttpError(409, f"virtual host {name!r} is there already")
    try:
        target.add_vhost(name)
    except AMQPError as error:
        raise HttpError(400, f"'name': {error}") from None
    return _vhost_view(target, name)


def _delete_vhost(target: Target, request: Request) -> object:
    if request.name == "/":
        raise HttpError(409, "virtual host '/' stays: POST /reset empties it")
    target.at(request.name).close()
    return {"deleted": request.name}


BROKER = (
    Route("GET", "/queues", _queues, "the queues of a virtual host: arguments, `ready`, "
          "`unacked`, `consumers`", ("vhost",)),
    Route("GET", "/queues/{name}", _queue, "a queue with its consumers", ("vhost",)),
    Route("GET", "/queues/{name}/messages", _messages, "`messages` that are ready and "
          "`unacked` ones; they stay there. A body is text if it is UTF-8, and `body_base64`",
          ("vhost", "limit")),
    Route("DELETE", "/queues/{name}/messages", _purge, "purge a queue", ("vhost",)),
    Route("GET", "/exchanges", _exchanges, "the exchanges of a virtual host", ("vhost",)),
    Route("GET", "/bindings", _bindings, "its bindings, but for the default exchange", ("vhost",)),
    Route("GET", "/connections", _connections, "the connections with their channels and consumers",
          ("vhost",)),
    Route("DELETE", "/connections/{name}", _close_connection, "close a connection, by its name or "
          "number, with 320, as an administrator would"),
    Route("POST", "/publish", _publish, "publish a message, and say what came of it",
          ("vhost", "exchange", "routing_key", *BODIES, "properties", "headers", "mandatory",
           "user")),
    Route("POST", "/reset", _reset, "close all connections, delete everything, forget what "
          "happened; time stays where it is. `never_happened` has the faults that were asked for "
          "in vain"),
    Route("GET", "/vhosts", _vhosts, "the virtual hosts with their addresses"),
    Route("POST", "/vhosts", _add_vhost, "make a virtual host, without a name a fresh one; "
          "the answer has its `url`",
          ("name",)),
    Route("DELETE", "/vhosts/{name}", _delete_vhost, "delete a virtual host and close its "
          "connections"),
)  # fmt: skip


# -- Snapshots


def _snapshots(target: Target, _: Request) -> object:
    saved = list(target.snapshots.items())
    return {"snapshots": [_snapshot_view(name, each) for name, each in saved]}


def _snapshot_view(name: str, snapshot: Snapshot) -> dict[str, object]:
    queues = sum(len(vhost.queues) for vhost in snapshot.vhosts)
    return {"name": name, **views.of_time(snapshot.time), "queues": queues}


def _save(target: Target, request: Request) -> object:
    name = request.text("name")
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


SNAPSHOTS = (
    Route("GET", "/snapshots", _snapshots, "what was saved"),
    Route("POST", "/snapshots", _save, "save everything that is in the broker under a name",
          ("name",)),
    Route("POST", "/snapshots/{name}/restore", _restore, "close all connections, and let the "
          "broker have again what was saved; 409 with `--data`"),
    Route("DELETE", "/snapshots/{name}", _delete_snapshot, "forget what was saved"),
)  # fmt: skip


# -- Clock

END_OF_TIME = 253_402_300_799_999
"""The last millisecond of the year 9999."""


def _time(target: Target, _: Request) -> object:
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
        wanted = "'30m', '1h30m', '250ms' or a number of seconds is wanted"
        raise HttpError(400, f"'by' is {by!r}: {wanted}")
    return _advance_by(target, request, by)


def _advance_to_next(target: Target, request: Request) -> object:
    clock = target.manual_clock()
    deadline = target.deadline
    if deadline is None:
        raise HttpError(409, "nothing falls due: time could pass for ever")
    return _advance_by(target, request, f"{max(deadline - clock.now(), 0)}ms")


def _advance_by(target: Target, request: Request, by: str | float) -> object:
    heartbeats = request.flag("heartbeats")
    clock = target.manual_clock()
    try:
        if clock.now() + parse_duration(by) > END_OF_TIME:
            raise ValueError(f"{by!r} leads beyond the year 9999")
        target.broker.excuses = not heartbeats
        with nullcontext() if heartbeats else excused(target.server):
            clock.advance(by)
    except ValueError as error:
        raise HttpError(400, f"'by': {error}") from None
    finally:
        target.broker.excuses = True
    if target.moved is not None:
        target.moved(clock.now())
    return _time(target, request)


CLOCK = (
    Route("GET", "/clock", _time, "what time it is (`now` in milliseconds since 1970, "
          "`iso`), and when something falls due: `next_deadline`"),
    Route("POST", "/clock/advance", _advance, "let time pass, with everything that falls due, in "
          "order: 30m, 1h30m, 250ms, or seconds. With `heartbeats`, clients that sent none "
          "meanwhile are gone", ("by", "heartbeats")),
    Route("POST", "/clock/advance_to_next", _advance_to_next, "let time pass until something falls "
          "due, which while deliveries are unacked is within a minute; 409 if nothing ever does",
          ("heartbeats",)),
)  # fmt: skip
