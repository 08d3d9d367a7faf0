"""Fuzz targets for the HTTP API, the connections of an HTTP port and the test kit's control API."""

import asyncio
import io
import json
from functools import cache
from types import SimpleNamespace

from minibroker import Broker, ManualClock
from minibroker.common.json_size import parse_json
from minibroker.management import app
from minibroker.management.http_connections import HttpConnection, HttpConnections
from minibroker.management.http_server import HttpServer
from minibroker.management.to_json import encode_json
from minibroker.testing import TestBroker
from minibroker.testing.control import Target as ControlTarget
from minibroker.testing.control import control_handler, routes
from minibroker.testing.control.endpoint import _Handler
from minibroker.wire.as_json import properties_from_json, properties_to_json

from ...management import in_process
from ...management.test_connection_limits import CONNECT, LOGIN, PINGREQ, UPGRADE, frame, head
from ..target import Target

JSON_TOKENS = [
    b"[", b"]", b"{", b"}", b'"', b",", b"9", b"-", b"[]", b"{}", b"null", b"true", b"NaN",
    b"1e999", b"1e300", b"18446744073709551616", rb"\ud800", rb"\u0000", b"\\", b'{"a":',
]  # fmt: skip


def parse_or_text(data):
    """Parse a field's value. Invalid JSON becomes a string, so that the request stays valid."""
    try:
        return json.loads(data)
    except ValueError, RecursionError:
        return data.decode(errors="replace")


# -- Every operation of the HTTP API
#
# The first line names the operation. Each further line is a kind, a name, `=` and a value. The
# kinds are `/` for a path parameter, `?` for the query, `:` for a header and `.` for a body field.

OPERATIONS = {f"{method} {path}".encode(): (method, path) for method, path in in_process.OPERATIONS}
QUERY = b"?page=1\n?page_size=5\n?name=q\n?sort=name\n?columns=name,a.b"
FIELDS = b"""durable auto_delete internal type truncate encoding unacked origin priority apply-to
description default_queue_type password_hash"""


def api_seeds():
    """Return the operations with a body. A mutated first line selects any other operation."""
    seeds = [
        b"GET /queues\n" + QUERY,
        b"GET /overview\n?lengths_age=60\n?lengths_incr=5\n:origin=http://localhost",
        b"GET /metrics/per-object",
    ]
    for line, (method, path) in OPERATIONS.items():
        if body := in_process.body_for(method, path):
            known = in_process.NAMES.keys() & in_process.parameters_of(path)
            names = [f"/{name}={in_process.NAMES[name]}" for name in sorted(known)]
            names += ["/queue=new", "/exchange=new"] if method == "PUT" else []
            fields = [f".{name}={json.dumps(value)}" for name, value in body.items()]
            seeds.append(b"\n".join([line, *map(str.encode, names + fields)]))
    return seeds


def call_api(data):
    first, *lines = data.split(b"\n")
    operations = in_process.OPERATIONS
    method, path = OPERATIONS.get(first) or operations[sum(first) % len(operations)]
    parts = {kind: {} for kind in b"/?:."}
    for line in filter(None, lines):
        name, _, value = line[1:].partition(b"=")
        parts.get(line[0], {})[name.decode("latin-1")] = value
    names, query, headers, fields = parts.values()
    with in_process.populated_node() as node:
        in_process.call(
            node,
            method,
            path,
            names={name: it.decode("latin-1") for name, it in names.items() if it},
            query=b"&".join(name.encode() + b"=" + it for name, it in query.items()),
            headers={name: it.decode("latin-1") for name, it in headers.items()},
            body=json.dumps({name: parse_or_text(it) for name, it in fields.items()}).encode(),
        )
        if method in {"PUT", "POST"}:
            in_process.assert_readable(node)


API_TOKENS = [
    *JSON_TOKENS,
    *(b"\n.%s=1" % name for name in FIELDS.split()),
    *(b"\n:%s=" % name for name in (b"origin", b"host", b"authorization", b"x-vhost")),
    b"\n?use_regex=true", b"\n?download=", b"%ff", b"%00", b".",
]  # fmt: skip

# -- The bytes of one connection to an HTTP port, including MQTT over WebSocket


class Socket(asyncio.Transport):
    """A transport that discards its output."""

    def __init__(self, protocol):
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 2)})
        self.protocol, self.reading, self.closed = protocol, True, False

    def write(self, data):
        pass

    def write_eof(self):
        pass

    def get_write_buffer_size(self):
        return 0

    def pause_reading(self):
        self.reading = False

    def resume_reading(self):
        self.reading = True

    def is_closing(self):
        return self.closed

    def close(self):
        if not self.closed:
            self.closed = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close


@cache
def application():
    """Return one application for all inputs, because compiling the routes is slow."""
    return app(Broker(clock=ManualClock()))


async def converse(data):
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))

    async def checked(scope, receive, send):
        try:
            await application()(scope, receive, send)
        except Exception as error:  # noqa: BLE001 -- uvicorn would log it with a traceback
            errors.append(error)

    server = HttpServer(checked, 10)
    server.config.load()
    port = HttpConnections(server._new_protocol, 10)
    connection = HttpConnection(port)
    connection.connection_made(socket := Socket(connection))
    for piece in data.split(b"\r\n\r\n\0"):  # simulates a client that waits for each response
        rest = memoryview(piece + b"\r\n\r\n" * (not data.endswith(piece)))
        while rest and socket.reading and not socket.closed:
            buffer = connection.get_buffer(-1)
            size = min(len(buffer), len(rest))
            buffer[:size], rest = rest[:size], rest[size:]
            connection.buffer_updated(size)
            for _ in range(6):
                await asyncio.sleep(0)
    socket.close()
    await asyncio.sleep(0)
    await asyncio.gather(*server.server_state.tasks)
    assert not errors, errors
    assert not port.counted


CONVERSATIONS = [
    head("GET /api/version") * 2,
    head("HEAD /page/about.json", "Origin: http://localhost\r\nAccept-Encoding: gzip\r\n"),
    head("GET /api/live?path=whoami&path=config/effective", LOGIN),
    head("POST /api/login", "Content-Length: 10\r\nExpect: 100-continue\r\n") + b"username=a",
    head("POST /api/login", "Transfer-Encoding: chunked\r\n") + b"2\r\na=\r\n0\r\n\r\n",
    head("GET /ws", UPGRADE) + b"\0" + frame(CONNECT) + b"\x89\x80\0\0\0\0" + frame(PINGREQ),
]
HTTP_TOKENS = [b"\r\n", b"a: b\r\n", b"1\r\na\r\n", b"9", b"[", b"%", b"\xff", b"\x81\x80\0\0\0\0"]

# -- The control API: a method and a path, then one field per line

ROUTES = routes().routes
CONTROL_FIELDS = {
    "/publish": {"routing_key": "q", "body_json": [1], "properties": {"priority": 1}},
    "/faults": {"at": "publish", "do": ["close_channel"], "code": 406, "number": 2, "times": 1},
    "/faults/now": {"do": "close_connection", "code": 320, "text": "t"},
    "/faults/block": {"duration": "5s"},
    "/faults/split_writes": {"size": 1},
    "/clock/advance": {"by": "1h30m"},
    "/explain": {"exchange": "amq.match", "headers": {"a": 1}},
    "/assert/queue": {"name": "q", "bodies": [], "ready": 0},
    "/assert/published": {"headers": {"a": 1}, "body_base64": "AA==", "times": 0},
    "/vhosts": {"name": "v"},
    "/snapshots": {"name": "s"},
}  # fmt: skip


def control_seeds():
    """Return some requests. A mutated first line may select any other route."""
    seeds = [b"GET /published?routing_key=q&priority=1", b"GET /queues/q/messages?limit=1"]
    for path, fields in CONTROL_FIELDS.items():
        lines = [f"{name}={json.dumps(value)}" for name, value in fields.items()]
        seeds.append("\n".join([f"POST {path}", *lines]).encode())
    return seeds


def call_control(data):
    line, *lines = data.split(b"\n")
    if not line.startswith((b"GET /", b"POST /")):
        route = ROUTES[sum(line) % len(ROUTES)]
        line = f"{route.method} {route.path.replace('{name}', 'q')}".encode()
    pairs = (each.partition(b"=") for each in lines)
    fields = {name.decode("latin-1"): parse_or_text(value) for name, _, value in pairs}
    for name in {"within", "timeout", "consumed"} & fields.keys():
        fields[name] = 0  # these wait in real time
    body = json.dumps(fields).encode()
    request = b"%s HTTP/1.1\r\nHost: localhost:1\r\nContent-Type: application/json\r\n" % line
    handler = _Handler.__new__(_Handler)
    handler.rfile = io.BytesIO(request + b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
    handler.wfile, handler.connection = io.BytesIO(), None
    with TestBroker() as broker:
        broker.connect().channel().declare_queue("q", durable=True)
        respond = control_handler(ControlTarget(broker, broker.server))
        handler.server = SimpleNamespace(handler=respond, server_port=1, waiting={})
        handler.handle_one_request()
        broker.faults._take_unused()
    if content := handler.wfile.getvalue().rpartition(b"\r\n\r\n")[2]:
        in_process.strict_json(content)


CONTROL_TOKENS = [
    *JSON_TOKENS,
    *sorted({b"\n%s=1" % name.encode() for route in ROUTES for name in route.fields}),
    b"?", b"%ff", b"//[",
]  # fmt: skip

# -- JSON


def read_json(data):
    found = parse_json(data, 1000)
    assert in_process.strict_json(encode_json(found)) == found


def read_properties(data):
    properties_to_json(properties_from_json(parse_json(data, 100_000)))


PROPERTIES = [
    b'{"priority": 1, "timestamp": 1700000000, "type": "t", "headers": {"a": [1.5, null, true]}}',
    b'{"headers": {"a": {"$l": 1}, "b": {"$T": 1}, "c": {"$x": "AP8="}, "d": {"$S": "/w=="}}}',
    b'{"headers": {"a": {"$D": "1.50"}, "b": {"$d": "inf"}, "c": {"$F": {"$l": 1}}}}',
    b'{"headers": {"a": {"$f": 1}, "b": {"$b": -1}, "c": {"$u": 1}}}',
]

TARGETS = [
    Target("api", call_api, api_seeds, (), API_TOKENS, inputs=150),
    Target(
        "connection",
        lambda data: asyncio.run(converse(data)),
        lambda: CONVERSATIONS,
        (),
        HTTP_TOKENS,
        inputs=150,
    ),
    Target("control", call_control, control_seeds, (), CONTROL_TOKENS, inputs=80),
    Target("json", read_json, lambda: PROPERTIES, (ValueError,), JSON_TOKENS),
    Target("properties", read_properties, lambda: PROPERTIES, (ValueError, TypeError), JSON_TOKENS),
]
