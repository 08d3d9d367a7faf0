"""Calls any registered resource in the calling thread, on a broker with objects of every kind."""

from __future__ import annotations

import json
import re
from contextlib import contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import quote

from starlette.requests import Request

from minibroker import Broker, ManualClock, Properties
from minibroker.management import dispatch
from minibroker.management.application import Endpoint
from minibroker.management.login import ensure_allowed_origin
from minibroker.management.node import Node
from minibroker.management.request import by_path
from minibroker.management.request_body import BodyReader
from minibroker.management.routes import metrics

RESOURCES = by_path(dispatch.RESOURCES)
OPERATIONS = [
    *((method, path) for path, rows in RESOURCES.items() for method in rows),
    *(("GET", path) for path in metrics.PATHS),
]
NAMES = {
    "vhost": "/", "queue": "q", "exchange": "amq.topic", "destination": "amq.direct", "key": "k",
    "user": "ann", "policy": "p", "limit": "max-connections", "component": "vhost-limits",
    "port": "1", "within": "1", "unit": "days", "name": "n",
}  # fmt: skip
"""Path parameters that name existing objects."""
HEADERS = {"authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "host": "localhost"}
PERMISSIONS = {"configure": ".*", "write": ".*", "read": ".*"}
SELECTION = {"numbers": [1, 2], "limit": 5}
PROPERTIES = {"headers": {"a": [1]}, "priority": 1, "timestamp": 1, "expiration": "9", "type": "t"}
BODIES = {
    "/publish": {
        "routing_key": "k", "properties": PROPERTIES, "payload": "x", "payload_encoding": "string"
    },
    "/explain": {"routing_key": "k", "properties": PROPERTIES},
    "/get": {"ackmode": "ack_requeue_true", "count": 5, "encoding": "auto", "decode": "full"},
    "/peek": {"after": 0, "decode": "full", "search": "inf", "header": "nan", "routing_key": "#"},
    "{id}/resend": {"payload": "x", "payload_encoding": "string", "headers": {"a": {"$l": 1}}},
    "/resend": {
        "number": 1, "payload": "x", "payload_encoding": "string", "properties": {"priority": 1},
        "headers": {"nan": 1, "a": {"$l": 1}}, "remove_headers": ["inf"],
    },
    "/move": {"exchange": "amq.direct", **SELECTION},
    "/copy": {"to": "other", **SELECTION},
    "/requeue": SELECTION,
    "/requeue-plan": SELECTION,
    "{queue}/delete": {"numbers": [1, 2]},
    "/inactive-settings-preview": {"queue_arguments": {"a": 1}, "user": {"name": ":", "tags": "a"}},
    "/bulk-delete": {"users": ["ann"]},
    "/users/{user}": {
        "tags": "management", "password": "pw", "limits": {"max-channels": 1},
        "permissions": {"/": PERMISSIONS},
    },
    "/permissions/{vhost}/{user}": PERMISSIONS,
    "/topic-permissions/{vhost}/{user}": {"exchange": "amq.topic", "write": ".*", "read": ".*"},
    "/vhosts/{vhost}": {"tags": ["a"]},
    "{limit}": {"value": 5},
    "{policy}": {"pattern": "^q", "definition": {"max-length": 5}},
    "{vhost}/{name}": {"value": {"max-queues": 5}},
    "/global-parameters/{name}": {"value": {"a": 1}},
    "/cluster-name": {"name": "c"},
    "/actions": {"action": "sync"},
    "{queue}": {"durable": True, "arguments": {"x-max-length": 5}},
    "{exchange}": {"arguments": {"alternate-exchange": "a"}},
    "{destination}": {"arguments": {"a": 1}},
}  # fmt: skip
"""Valid request bodies, by the end of the path."""
NOT_JSON = {
    "nan": float("nan"), "inf": float("inf"), "bytes": b"\xff", "decimal": Decimal("1.5"),
    "time": datetime(9999, 12, 31, tzinfo=UTC), "nested": [{"a": float("-inf")}],
}  # fmt: skip
"""AMQP values that JSON lacks."""


def body_for(method, path):
    """Return a valid body for an operation, or an empty one if none is known."""
    known = (body for end, body in BODIES.items() if path.endswith(end))
    return next(known, {}) if method in {"PUT", "POST"} else {}


def parameters_of(path):
    return re.findall(r"{(\w+)}", path)


def strict_json(content):
    def reject(name):
        raise AssertionError(f"{name} is not JSON")

    return json.loads(content.decode(), parse_constant=reject)


@contextmanager
def populated_node(**options):
    with Broker(clock=ManualClock(), **options) as broker:
        broker._materialize_guest()
        broker.add_user("ann", "management", password="pw")
        broker.set_permissions("ann", "/")
        broker.set_policy("p", "^q$", {"max-length": 9})
        broker.set_parameter("", "n", 1, vhost=None)
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True, arguments=NOT_JSON)
        channel.declare_queue("other", durable=True)
        channel.bind_queue("q", "amq.topic", "k")
        channel.bind_exchange("amq.direct", "amq.topic", "k", NOT_JSON)
        for _ in range(2):
            channel.publish("", "q", b"\xff", Properties(headers=NOT_JSON))
        yield Node(broker)


def call(node, method, path, *, names=(), query=b"", headers=(), body=None, rows=None):
    """Call an operation, and check that it is no internal error and that any JSON is valid."""
    rows = rows or RESOURCES.get(path) or by_path(metrics.resources(node))[path]
    known = {**NAMES, "node": node.name}
    parameters = {name: quote(known.get(name, "x"), "") for name in parameters_of(path)}
    sent = {**HEADERS, **dict(headers)}
    request = Request(
        {
            "type": "http",
            "method": method,
            "client": ("127.0.0.1", 1),
            "path_params": {name: dict(names).get(name, it) for name, it in parameters.items()},
            "query_string": query,
            "headers": [(name.encode(), value.encode("latin-1")) for name, value in sent.items()],
        }
    )
    content = json.dumps(body_for(method, path)).encode() if body is None else body
    endpoint = Endpoint(node, (), BodyReader(), path, rows)
    try:
        ensure_allowed_origin(request.headers, ())
        response = endpoint.call(method, request, content)
    except Exception as error:  # noqa: BLE001 -- the status is checked below
        response = endpoint.response_to(error, method)
        assert response.status_code != 500, f"{method} {path}: {error!r:.300}"
    if response.media_type == "application/json":
        strict_json(response.body)
    return response


def assert_readable(node):
    """Check that everything that a request may have stored can be listed."""
    for path in ("/definitions", "/queues", "/bindings", "/vhosts", "/users", "/global-parameters"):
        assert call(node, "GET", path).status_code in {200, 401}
