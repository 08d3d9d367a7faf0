"""Calls every route as a user who lacks one of its permissions, and as one who has exactly them.

A new route needs a line in `TABLE`, and a body in `in_process.BODIES` or `EXAMPLES` if it has one.
"""

from __future__ import annotations

import base64
import json
import re
from dataclasses import dataclass
from urllib.parse import quote

import pytest

from minibroker import Properties
from minibroker.management import app
from minibroker.management.application import Endpoint, _test_control_resources
from minibroker.management.definitions import export_definitions
from minibroker.management.dispatch import RESOURCES
from minibroker.management.login import TAGS
from minibroker.management.request import by_path
from minibroker.management.routes import metrics

from .in_process import NAMES, body_for, call, populated_node

TABLE = """
[public]
GET /auth /version
POST /login

[management]
GET /whoami /cluster-name /publish-limits /extensions /client-errors /inactive-settings
GET /queues /queues/detailed /queues/{vhost} Q Q/bindings /job-queues
GET /exchanges /exchanges/{vhost} E E/bindings/source E/bindings/destination
GET /bindings /bindings/{vhost} BQ BQ/{key} BE BE/{key}
GET /policies /policies/{vhost} /operator-policies /operator-policies/{vhost}
GET /shovels /shovels/{vhost} /federation-links /federation-links/{vhost}
GET /stream/connections /stream/publishers /stream/consumers
GET /stream/connections/{vhost} /stream/publishers/{vhost} /stream/consumers/{vhost}
GET /vhosts/{vhost}/connections /vhosts/{vhost}/channels
GET /healthchecks/node /healthchecks/node/{any_node}
POST E/explain Q/actions /inactive-settings-preview

[management sees_all=management]
GET H/alarms H/local-alarms H/virtual-hosts H/is-in-service H/ready-to-serve-clients
GET H/node-is-quorum-critical H/node-is-mirror-sync-critical H/reached-target-cluster-size
GET H/port-listener/{port} H/protocol-listener/{protocol} H/certificate-expiration/{within}/{unit}
GET H/metadata-store/initialized H/metadata-store/initialized/with-data
GET H/below-node-connection-limit HQ/all-vhosts HQ/all-vhosts/pattern/{pattern}
GET HQ/vhost/{vhost} HQ/vhost/{vhost}/pattern/{pattern}

[management sees_all=monitoring]
GET /overview /vhosts /vhost-limits /vhost-limits/{vhost} /queues/quorum/{vhost}/{queue}/status
GET /connections /channels /channels/{channel} /consumers /consumers/{vhost}

[management sees_all=monitoring others=monitoring]
GET /connections/username/{user} /connections/{connection}
GET /connections/{connection}/channels /connections/{connection}/sessions

[management sees_all=monitoring others=administrator]
DELETE /connections/username/{user} /connections/{connection}

[management sees_all=nobody]
GET /aliveness-test/{vhost} /celery/unknown-results /whoami/access
POST /celery/{vhost}/enable-events
GET,DELETE /history /history/{vhost}
[management sees_all=nobody hidden=read:queue]
GET /history/{vhost}/{id} /history/{vhost}/{id}/body
[management sees_all=nobody hidden=read:queue write:target]
POST /history/{vhost}/{id}/resend

[management configure:queue]
PUT,DELETE Q
[management configure:exchange]
PUT,DELETE E
[management write:queue read:exchange]
POST BQ
DELETE BQ/{key}
[management write:destination read:exchange]
POST BE
DELETE BE/{key}
[management write:exchange]
POST E/publish
[management read:exchange]
POST E/peek
[management read:queue]
POST Q/get Q/peek Q/delete Q/delayed Q/cancel
DELETE Q/contents
[management read:queue also=read:dead]
POST Q/jobs Q/purge-jobs Q/discard
[management read:queue also=read:dead write:amq.default]
POST Q/retry
[management read:queue write:amq.default]
POST Q/requeue Q/requeue-plan
[management read:queue write:target]
POST Q/move Q/copy Q/resend

[policymaker]
GET /parameters /parameters/{component} /parameters/{component}/{vhost} /global-parameters
GET,PUT,DELETE /policies/{vhost}/{policy} /parameters/{component}/{vhost}/{name}
GET,PUT,DELETE /global-parameters/{name}
PUT,DELETE /policies-preview/{vhost}/{policy}

[monitoring]
GET /nodes /nodes/{node} M M/relative M/ets M/ets/relative M/ets/{filter} M/ets/{filter}/relative
GET /metrics /metrics/per-object /metrics/detailed
GET,DELETE /auth/attempts/{node} /auth/attempts/{node}/source

[administrator]
GET /users /users/without-permissions /user-limits /user-limits/{user} /config/effective
GET /permissions /users/{user}/permissions /vhosts/{vhost}/permissions
GET /topic-permissions /users/{user}/topic-permissions /vhosts/{vhost}/topic-permissions
GET /feature-flags /deprecated-features /deprecated-features/used /auth/hash_password/{password}
GET,PUT,DELETE /vhosts/{vhost} /users/{user} /operator-policies/{vhost}/{policy}
GET,PUT,DELETE /permissions/{vhost}/{user} /topic-permissions/{vhost}/{user}
GET,DELETE /topic-permissions/{vhost}/{user}/{exchange}
GET,POST /definitions /definitions/{vhost} /all-configuration
GET,POST,DELETE /test/{part} /test/{part}/{more}
PUT,DELETE /user-limits/{user}/{limit}
PUT /cluster-name /feature-flags/{name}/enable
POST /definitions-preview /definitions-preview/{vhost} /users/bulk-delete /rebalance/queues
POST /vhosts/{vhost}/start/{any_node} /queues/quorum/replicas/on/{node}/grow R/add
POST,DELETE /vhosts/{vhost}/deletion/protection
DELETE /reset /reset/{node} /queues/quorum/replicas/on/{any_node}/shrink R/delete
DELETE /vhost-limits/{vhost}/{limit}
[administrator declared=management sees_all=management]
PUT /vhost-limits/{vhost}/{limit}
"""
"""The expected permissions. Each heading has a tag, `verb:object` pairs and fields of `Rule`."""
PREFIXES = {
    "Q": "/queues/{vhost}/{queue}",
    "E": "/exchanges/{vhost}/{exchange}",
    "BQ": "/bindings/{vhost}/e/{exchange}/q/{queue}",
    "BE": "/bindings/{vhost}/e/{exchange}/e/{destination}",
    "H": "/health/checks",
    "HQ": "/health/checks/quorum-queues-without-elected-leaders",
    "M": "/nodes/{node}/memory",
    "R": "/queues/quorum/{vhost}/{queue}/replicas",
}
OBJECTS = {
    "queue": "q", "dead": "q.dead", "exchange": "x", "destination": "amq.direct",
    "target": "amq.topic", "amq.default": "amq.default",
}  # fmt: skip
TARGET, JOB = {"exchange": "amq.topic", "routing_key": "k"}, {"message_id": "j"}
EXAMPLES = {
    "/move": ({}, TARGET),
    "/copy": ({}, TARGET),
    "{id}/resend": ({}, TARGET),
    "/resend": ({}, {"number": 1, **TARGET}),
    "/cancel": ({}, JOB),
    "/retry": ({}, JOB),
    "/discard": ({}, JOB),
    "/purge-jobs": ({}, {"state": ["ready", "failed"]}),
    "/status": ({"queue": "quorum"}, {}),
    "/replicas/add": ({}, {"node": "other"}),
    "/replicas/delete": ({}, {"node": "other"}),
    "/enable": ({"name": "quorum_queue"}, {}),
    "{vhost}/{name}": ({"name": "limits"}, {"value": {"max-queues": 5}}),
    "/login": ({}, "username=guest&password=guest"),
    "/queues/{vhost}/{queue}": ({}, {"durable": True, "arguments": {"x-max-length": 5}}),
    "/exchanges/{vhost}/{exchange}": ({}, {}),
}
"""Path parameters and bodies that replace those of `in_process`, by the end of the path."""
WEAKER = {
    "management": "impersonator",
    "policymaker": "management,monitoring",
    "monitoring": "management,policymaker",
    "administrator": "management,policymaker,monitoring",
    "nobody": "administrator",
}
"""For each tag, all the tags that do not imply it."""
CONTROLS = by_path(_test_control_resources(lambda *_: "ok"))


@dataclass
class Rule:
    """The permission that a route is expected to require."""

    tag: str
    needs: list[str]
    sees_all: str = "administrator"
    """The tag that replaces access to the virtual host."""
    others: str = ""
    """The tag for another user's connections."""
    also: str = ""
    """A need that the model derives from a declared one."""
    hidden: str = ""
    """A need without which the object is reported as missing."""
    declared: str = ""
    """The tag in the route's row, if a further check requires `tag`."""


def expected_rules():
    for heading, lines in re.findall(r"\[(.*)\]([^[]*)", TABLE):
        tag, *words = heading.split()
        fields = dict(each.split("=") for each in words if "=" in each)
        rule = Rule(tag, [each for each in words if "=" not in each], **fields)
        for methods, *paths in map(str.split, lines.strip().splitlines()):
            for first, slash, rest in (path.partition("/") for path in paths):
                for method in methods.split(","):
                    yield (method, PREFIXES.get(first, "") + slash + rest), rule


RULES = dict(expected_rules())


class Caller:
    """Calls one route as `ann`, on a broker in which the call can succeed."""

    def __init__(self, node, method, path):
        self.node, self.broker, self.method, self.path = node, node.broker, method, path
        broker = node.broker
        broker.set_policy("p", "^q$", {"max-length": 9}, operator=True)
        broker.set_limits("/", queues=9)
        broker.set_topic_permissions("ann", "/", "x")
        self.connection = broker.connect(user="ann" if RULES[method, path].others else "guest")
        channel = self.connection.channel()
        channel.declare_exchange("x", "direct")
        channel.declare_queue("quorum", durable=True, arguments={"x-queue-type": "quorum"})
        channel.declare_queue("q.dead", durable=True)
        channel.bind_queue("q", "x", "k")
        channel.bind_exchange("amq.direct", "x", "k")
        for queue in ("q", "q.dead"):
            channel.publish("", queue, b"", Properties(message_id="j"))
        address = self.connection._address
        names = {**NAMES, "exchange": "x", "id": "1", "connection": address}
        changed, body = next(
            (found for end, found in EXAMPLES.items() if path.endswith(end)),
            ({}, body_for(method, path)),
        )
        if method == "PUT" and path == PREFIXES["Q"]:
            broker.connect().channel().delete_queue("q")
        names |= {"channel": f"{address} (1)", **changed}
        self.names = {name: quote(value, "") for name, value in names.items()}
        self.body = (body if isinstance(body, str) else json.dumps(body)).encode()

    def call(self, tags, needs, user="bob"):
        """Return the response and the state before it. `needs=None` denies the virtual host."""
        self.broker.add_user(user, tags, password="pw")
        if needs is None:
            self.broker.set_permissions(user)
            self.broker.clear_permissions(user, "/")
        else:
            patterns = {verb: pattern(verb, needs) for verb in ("configure", "write", "read")}
            self.broker.set_permissions(user, "/", **patterns)
        before = self._state()
        login = {"authorization": "Basic " + base64.b64encode(f"{user}:pw".encode()).decode()}
        return self.send(login), before

    def send(self, headers):
        options = {"names": self.names, "body": self.body, "rows": CONTROLS.get(self.path)}
        return call(self.node, self.method, self.path, headers=headers, **options)

    def assert_refused(self, tags, needs, status=401, reason=""):
        response, before = self.call(tags, needs)
        assert response.status_code == status, (tags, needs, response.body)
        assert reason in json.loads(response.body)["reason"]
        assert self._state() == before

    def assert_allowed(self, tags, needs, user="bob"):
        response, _ = self.call(tags, needs, user)
        # A health check fails without a listener, and no other node can get a replica.
        assert response.status_code < 400 or response.status_code == 503, response.body

    def _state(self):
        if self.method == "GET":
            return None
        queues = self.broker.vhosts["/"].queues.values()
        counts = [(each.name, each.message_count, each.enqueued, each.gets) for each in queues]
        return export_definitions(self.broker, transient=True), counts, self.connection.closed


def pattern(verb, needs):
    names = [OBJECTS[on] for each, _, on in (it.partition(":") for it in needs) if each == verb]
    return ".*" if len(names) == len(OBJECTS) else f"^({'|'.join(map(re.escape, names))})$"


EVERYTHING = [f"{verb}:{on}" for verb in ("configure", "write", "read") for on in OBJECTS]


def test_every_route_declares_the_expected_permission():
    with populated_node() as node:
        table = by_path([*RESOURCES, *metrics.resources(node)]) | CONTROLS
    declared = {
        (method, path): (
            it.tag or "public",
            sorted(f"{verb}:{on}" for verb, on in it.needs + it.channel_needs),
            it.sees_all or "nobody",
        )
        for path, rows in table.items()
        for method, it in ((method, row.permission) for method, row in rows.items())
    }
    assert declared == {
        route: (it.declared or it.tag, sorted(it.needs), it.sees_all) for route, it in RULES.items()
    }


@pytest.mark.parametrize(("method", "path"), RULES)
def test_a_route_requires_exactly_its_permission(method, path):
    rule = RULES[method, path]
    needs = [*rule.needs, *filter(None, (rule.also, rule.hidden))]
    with populated_node(history=9 if "history" in path else 0) as node:
        caller = Caller(node, method, path)
        if rule.tag == "public":
            assert caller.send({"authorization": "none"}).status_code == 200
            return
        caller.assert_refused(WEAKER[rule.tag], EVERYTHING, reason=TAGS[rule.tag][1])
        sees_all = "nobody" if needs else rule.sees_all
        has_access = "{vhost}" in path and sees_all not in {rule.tag, "management"}
        if has_access:
            caller.assert_refused(WEAKER[sees_all], None, reason="virtual host")
        for need in needs:
            others = [each for each in EVERYTHING if each != need]
            if need == rule.hidden:
                caller.assert_refused("administrator", others, 404)
            else:
                status = 400 if path.endswith("/publish") else 401  # as in RabbitMQ
                reason = f"'{OBJECTS[need.partition(':')[2]]}' in vhost '/' refused"
                caller.assert_refused("administrator", others, status, reason)
        if rule.others:
            caller.assert_refused(WEAKER[rule.others], EVERYTHING)
            caller.assert_allowed(rule.tag, [], user="ann")
        elif path == "/channels/{channel}":
            caller.assert_refused(WEAKER["monitoring"], EVERYTHING, 404)
            caller.assert_allowed("monitoring", None)
        else:
            caller.assert_allowed(rule.tag, needs if has_access else None)
        if method == "GET" and has_access and sees_all != "nobody":
            caller.assert_allowed(sees_all, None)


@pytest.mark.parametrize(
    ("method", "path", "names", "body", "status"),
    [
        ("POST", "/queues/{vhost}/{queue}/requeue", {"queue": "missing"}, {}, 404),
        ("POST", "/queues/{vhost}/{queue}/peek", {}, {"count": "x"}, 400),
        ("POST", "/queues/{vhost}/{queue}/move", {}, {"to": 1}, 400),
        ("POST", "/queues/{vhost}/{queue}/delete", {}, {}, 400),
        ("PUT", "/vhost-limits/{vhost}/{limit}", {}, {}, 400),
    ],
)
def test_some_errors_precede_a_missing_permission(method, path, names, body, status):
    with populated_node() as node:
        caller = Caller(node, method, path)
        caller.names |= names
        caller.body = json.dumps(body).encode()
        caller.assert_refused("management", [], status)


def test_the_application_serves_only_known_routes_outside_the_table(broker):
    routes = app(broker).routes
    endpoints = [route.endpoint for route in routes if isinstance(route.endpoint, Endpoint)]
    served = {(method, each.path) for each in endpoints for method in each.rows}
    assert served == {route for route in RULES if route[1] not in CONTROLS}
    outside = {
        route.path
        for route in routes
        if not isinstance(route.endpoint, Endpoint) and not route.path.startswith("/page/")
    }
    static = {"/", "/api", "/cli", "/cli/index.html", "/cli/rabbitmqadmin"}
    # The event stream calls the table's routes, and MQTT has its own login.
    assert outside == static | {"/api/live", "/ws", "/{other:path}"}
