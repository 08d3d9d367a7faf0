"""The requests that are sent to RabbitMQ and to MiniBroker, in order. Data only."""

from __future__ import annotations

from base64 import b64encode
from typing import Any
from urllib.parse import quote, quote_plus

from ...support.servers.rabbitmq import VERSION

__all__ = ["STEPS"]

JSON = {"content-type": "application/json"}
ALL = {"configure": ".*", "write": ".*", "read": ".*"}
POLICY = {"pattern": "^q", "definition": {"max-length": 5}}
RESTRICTED_PATHS = (
    "/vhosts/v?columns=name", "/queues/v/q?columns=name", "/bindings/v/e/e/e/f",
    "/consumers/v", "/policies", "/policies/v/p",
    "/parameters", "/vhost-limits", "/nodes?columns=running", "/healthchecks/node",
)  # fmt: skip
"""Paths whose responses depend on the user's tags and permissions."""


def since(version: str, *steps: tuple[Any, ...]) -> tuple[tuple[Any, ...], ...]:
    """Return the steps only from this RabbitMQ version on. MiniBroker follows the newest."""
    return steps if [*map(int, VERSION.split("."))] >= [*map(int, version.split("."))] else ()


def as_user(tags: str, has_permissions: bool = False) -> tuple[tuple[Any, ...], ...]:
    """Return steps that check the access of a user with these tags."""
    login = {"Authorization": "Basic " + b64encode(b"some:secret").decode()}
    return (
        ("PUT", "/users/some", {"password": "secret", "tags": tags}),
        *([("PUT", "/permissions/v/some", ALL)] if has_permissions else []),
        *(("GET", path, None, login) for path in RESTRICTED_PATHS),
        # An administrator would also see other tests' queues.
        *([] if tags == "administrator" else [("GET", "/queues?columns=name", None, login)]),
        ("DELETE", "/users/some"),
    )


def by_properties_key(key: str) -> tuple[tuple[Any, ...], ...]:
    """Create a binding, and then read and delete it by each form of its key that clients send."""
    listed, path = quote_plus(key).replace("~", "%7E") or "~", "/bindings/v/e/amq.topic/q/q"
    return (
        ("POST", path, {"routing_key": key}),
        *(("GET", f"{path}/{form}") for form in (quote(key) or "~", listed, f"{listed}~")),
        ("DELETE", f"{path}/{listed}"),
        ("DELETE", f"{path}/{quote(listed, '')}"),
    )


def message(key: str, body: str, **properties: Any) -> dict[str, Any]:
    return {
        "routing_key": key,
        "payload": body,
        "payload_encoding": "string",
        "properties": properties,
    }


def get_options(count: int, ackmode: str, **more: Any) -> dict[str, Any]:
    return {"count": count, "ackmode": ackmode, "encoding": "auto", **more}


STEPS: tuple[tuple[Any, ...], ...] = (
    # -- authentication
    ("GET", "/whoami"),
    ("GET", "/whoami", None, {"Authorization": "Basic " + b64encode(b"guest:wrong").decode()}),
    ("GET", "/nothing"),
    ("PATCH", "/queues"),
    # -- virtual hosts
    ("PUT", "/vhosts/v", {"description": "for tests", "tags": "a,b"}),
    ("PUT", "/vhosts/v", {"description": "for tests", "tags": "a,b"}),
    ("GET", "/vhosts/v"),
    ("PUT", "/vhosts/v", {}),
    ("GET", "/vhosts/v?columns=description,tags"),
    ("GET", "/vhosts/none"),
    ("GET", "/vhosts/v/permissions"),
    ("DELETE", "/vhosts/none"),
    # These come first because RabbitMQ briefly lists the connections that its own API has used.
    ("GET", "/vhosts/v/connections"),
    ("GET", "/vhosts/v/channels"),
    # -- queues
    ("PUT", "/queues/v/q", {"durable": True, "arguments": {"x-max-length": 100}}),
    ("PUT", "/queues/v/q", {"durable": "true", "arguments": {"x-max-length": 100}}),
    ("PUT", "/queues/v/q", {"durable": False, "arguments": {"x-max-length": 100}}),
    ("PUT", "/queues/v/amq.mine", {}),
    ("PUT", "/queues/v/bad", {"arguments": {"x-max-length": "many"}}),
    ("PUT", "/queues/v/bad", "[]"),
    ("PUT", "/queues/v/bad", "{"),
    ("PUT", "/queues/v/bad", {"arguments": {"a": None}}),
    ("PUT", "/queues/none/q", {}),
    ("PUT", "/queues/v/a%2Fb%20c", {"arguments": []}),
    ("PUT", "/queues/v/quorum", {"durable": True, "arguments": {"x-queue-type": "quorum"}}),
    ("PUT", "/queues/v/stream", {"durable": True, "arguments": {"x-queue-type": "stream"}}),
    ("GET", "/queues/v?columns=name,type,durable,auto_delete,exclusive,arguments,vhost"),
    ("GET", "/queues/v?sort=name&sort_reverse=true&columns=name"),
    ("GET", "/queues/v?page=1&page_size=2&columns=name"),
    ("GET", "/queues/v?page=1&name=^q&use_regex=true&columns=name"),
    ("GET", "/queues/v?sort_reverse=true&columns=name"),
    ("GET", "/queues/v?sort=durable&sort_reverse=true&columns=name"),
    ("GET", "/queues/v?page=1&name=none"),
    ("GET", "/queues/v/q?columns=name,consumer_details"),
    ("GET", "/queues/v?page=9"),
    ("GET", "/queues/v?page=x"),
    ("GET", "/queues/v?page=0"),
    ("GET", "/queues/v?page=1&page_size=501"),
    ("GET", "/queues/v/none"),
    ("DELETE", "/queues/v/none"),
    ("DELETE", "/queues/v/none/contents"),
    # -- exchanges
    ("PUT", "/exchanges/v/e", {"type": "topic", "durable": True}),
    ("PUT", "/exchanges/v/e", {"type": "topic", "durable": True}),
    ("PUT", "/exchanges/v/e", {"type": "direct", "durable": True}),
    ("PUT", "/exchanges/v/bad", {"type": "nosuch"}),
    ("PUT", "/exchanges/v/amq.mine", {"type": "direct"}),
    ("PUT", "/exchanges/v/f", {"type": "fanout", "internal": "false"}),
    ("GET", "/exchanges/v"),
    ("GET", "/exchanges/v/e"),
    ("GET", "/exchanges/v/none"),
    ("DELETE", "/exchanges/v/none"),
    ("DELETE", "/exchanges/v/amq.direct"),
    # -- bindings
    ("POST", "/bindings/v/e/e/q/q", {"routing_key": "a.# ~é"}),
    ("POST", "/bindings/v/e/e/q/q", {}),
    ("POST", "/bindings/v/e/e/e/f", {"routing_key": "x"}),
    ("POST", "/bindings/v/e/e/q/none", {}),
    ("POST", "/bindings/v/e/none/q/q", {}),
    ("GET", "/bindings/v/e/e/q/q"),
    ("GET", "/bindings/v/e/e/q/q/~"),
    ("GET", "/bindings/v/e/e/q/q/none"),
    ("GET", "/bindings/v/e/e/e/f"),
    ("GET", "/queues/v/q/bindings"),
    ("GET", "/exchanges/v/e/bindings/source"),
    ("GET", "/exchanges/v/f/bindings/destination"),
    ("DELETE", "/bindings/v/e/e/q/q/none"),
    ("DELETE", "/bindings/v/e/e/q/q/~"),
    ("DELETE", "/exchanges/v/e?if-unused=true"),
    *(step for key in ("a.#", "*", "a:b", "a/b", "5%", "%23", "a~b", "a b", "a+b", "")
      for step in by_properties_key(key)),
    # -- the default exchange by its empty name
    ("GET", "/exchanges/v//?columns=name,type"),
    ("GET", "/exchanges/v//bindings/source"),
    ("GET", "/bindings/v/e//q/q/q"),
    ("POST", "/bindings/v/e//q/q", {}),
    ("POST", "/exchanges/v//publish", message("nowhere", "x")),
    ("DELETE", "/exchanges/v//"),
    # -- messages
    ("POST", "/exchanges/v/amq.default/publish", message("q", "é", message_id="1", priority=3)),
    ("POST", "/exchanges/v/amq.default/publish",
     message("q", "2", headers={"s": "x", "n": 1, "f": 1.5, "b": True, "l": [1], "t": {"a": 1}},
             delivery_mode=2, timestamp=1700000000, unknown="x")),
    ("POST", "/exchanges/v/amq.default/publish",
     {**message("q", "AP8="), "payload_encoding": "base64"}),
    ("POST", "/exchanges/v/amq.default/publish",
     {**message("q", "x"), "payload_encoding": "rot13"}),
    ("POST", "/exchanges/v/amq.default/publish", message("nowhere", "x")),
    ("POST", "/exchanges/v/amq.default/publish", {"payload": "x"}),
    ("POST", "/exchanges/v/amq.default/publish", message("q", "x", priority="high")),
    ("POST", "/exchanges/v/amq.default/publish", message("q", "x", user_id="other")),
    ("POST", "/exchanges/v/amq.default/publish", message("q", "x", headers={"eta": None})),
    ("PUT", "/exchanges/v/inner", {"type": "fanout", "internal": True}),
    ("POST", "/exchanges/v/inner/publish", message("", "x")),
    ("POST", "/queues/v/q/get", get_options(5, "ack_requeue_true")),
    ("POST", "/queues/v/q/get", get_options(1, "ack_requeue_true", truncate=1)),
    ("POST", "/queues/v/q/get", {**get_options(1, "ack_requeue_true"), "encoding": "base64"}),
    ("POST", "/queues/v/q/get", get_options(1, "ack_requeue_false")),
    ("POST", "/queues/v/q/get", get_options(1, "reject_requeue_true")),
    ("POST", "/queues/v/q/get", get_options(1, "reject_requeue_false")),
    ("POST", "/queues/v/q/get", {"count": 1}),
    ("POST", "/queues/v/stream/get", get_options(1, "ack_requeue_true")),
    ("DELETE", "/queues/v/q?if-empty=true"),
    ("DELETE", "/queues/v/q/contents"),
    ("POST", "/queues/v/q/get", get_options(1, "ack_requeue_true")),
    # -- users
    ("PUT", "/users/u", {"password": "secret", "tags": "management"}),
    ("PUT", "/users/u", {"password": "secret", "tags": ["management", "monitoring"]}),
    ("PUT", "/users/u", {"password": "secret", "tags": "policymaker, z,management"}),
    ("GET", "/users/u?columns=tags"),
    ("PUT", "/users/u", {"password": "secret"}),
    ("PUT", "/users/u", {"password": "secret", "password_hash": "", "tags": ""}),
    ("PUT", "/users/u", {"password": "secret", "tags": "", "limits": {"max-channels": 2}}),
    ("GET", "/users/u?columns=name,tags,hashing_algorithm,limits"),
    ("GET", "/users/none"),
    ("GET", "/users/without-permissions?columns=name"),
    ("DELETE", "/users/none"),
    ("PUT", "/permissions/v/u", ALL),
    ("PUT", "/permissions/v/u", ALL),
    ("PUT", "/permissions/v/u", {"configure": ""}),
    ("PUT", "/permissions/v/none", ALL),
    ("GET", "/permissions/v/u"),
    ("GET", "/permissions/v/none"),
    ("GET", "/users/u/permissions"),
    ("PUT", "/topic-permissions/v/u", {"exchange": "e", "write": "^a", "read": ".*"}),
    ("GET", "/topic-permissions/v/u"),
    ("DELETE", "/topic-permissions/v/u"),
    ("GET", "/topic-permissions"),
    ("DELETE", "/permissions/v/u"),
    ("DELETE", "/permissions/v/u"),
    ("PUT", "/user-limits/u/max-channels", {"value": 3}, JSON),
    ("PUT", "/user-limits/u/max-connections", {"value": -1}, JSON),
    ("GET", "/user-limits/u"),
    ("DELETE", "/user-limits/u/max-connections"),
    ("DELETE", "/user-limits/u/max-channels"),
    ("GET", "/user-limits"),
    ("POST", "/users/bulk-delete", {"users": ["u"]}, JSON),
    # -- policies, limits, parameters
    ("PUT", "/policies/v/p", {"pattern": "^q", "definition": {"max-length": 5}, "priority": 1}),
    ("PUT", "/policies/v/p", {"pattern": "^q", "definition": {"max-length": 5}, "priority": 1}),
    ("PUT", "/policies/v/bad", {"pattern": "(", "definition": {"max-length": 5}}),
    ("PUT", "/policies/v/bad", {"pattern": "x", "definition": {"no-such": 5}}),
    ("PUT", "/policies/v/bad", {"pattern": "x"}),
    ("PUT", "/policies/v/bad", {"pattern": "x", "definition": {}}),
    ("PUT", "/policies/v/bad", {**POLICY, "priority": "1"}),
    ("GET", "/policies/v"),
    ("GET", "/policies/v/p"),
    ("GET", "/policies/v/none"),
    ("DELETE", "/policies/v/p"),
    ("DELETE", "/policies/v/p"),
    ("PUT", "/operator-policies/v/o",
     {"pattern": "^q", "definition": {"max-length": 9}, "apply-to": "queues"}, JSON),
    ("GET", "/operator-policies"),
    ("DELETE", "/operator-policies/v/o"),
    ("PUT", "/vhost-limits/v/max-queues", {"value": 10}, JSON),
    ("PUT", "/vhost-limits/v/max-connections", {"value": -1}, JSON),
    ("GET", "/vhost-limits/v"),
    ("DELETE", "/vhost-limits/v/max-connections"),
    ("PUT", "/parameters/vhost-limits/v/limits", {"value": {"max-queue": 1}}),
    ("PUT", "/policies/v/p", POLICY),
    *as_user("management", has_permissions=True),
    *as_user("monitoring,policymaker"),
    *as_user("administrator"),
    ("GET", "/parameters"),
    ("GET", "/parameters/vhost-limits/v/limits"),
    ("DELETE", "/vhost-limits/v/max-queues"),
    ("PUT", "/parameters/nosuch/v/x", {"value": {}}),
    ("PUT", "/global-parameters/mine", {"value": {"a": 1}}),
    ("GET", "/global-parameters/mine"),
    ("DELETE", "/global-parameters/mine"),
    ("GET", "/global-parameters/mine"),
    ("PUT", "/cluster-name", {"name": "tests"}),
    ("GET", "/cluster-name"),
    # -- health
    ("GET", "/aliveness-test/v"),
    ("GET", "/aliveness-test/none"),
    ("GET", "/healthchecks/node"),
    ("GET", "/health/checks/alarms"),
    ("GET", "/health/checks/local-alarms"),
    ("GET", "/health/checks/virtual-hosts"),
    ("GET", "/health/checks/node-is-quorum-critical"),
    ("GET", "/health/checks/certificate-expiration/1/days"),
    ("GET", "/health/checks/protocol-listener/http"),
    ("GET", "/health/checks/certificate-expiration/1/hours"),
    ("GET", "/health/checks/port-listener/x"),
    ("GET", "/health/checks/protocol-listener/amqp0-9-1"),
    *since(
        "4.2",
        ("GET", "/health/checks/protocol-listener/amqp,http"),
        ("GET", "/health/checks/protocol-listener/amqps,http,mqtt"),
        ("GET", "/health/checks/metadata-store/initialized/with-data"),
        ("GET", "/health/checks/is-in-service"),
        ("GET", "/health/checks/below-node-connection-limit"),
        ("GET", "/health/checks/ready-to-serve-clients"),
        ("GET", "/health/checks/reached-target-cluster-size"),
        ("GET", "/health/checks/quorum-queues-without-elected-leaders/vhost/v/pattern/q"),
        ("POST", "/vhosts/v/deletion/protection"),
        ("DELETE", "/vhosts/v"),
        ("DELETE", "/vhosts/v/deletion/protection"),
    ),
    ("GET", "/connections/none"),
    ("DELETE", "/connections/none"),
    ("GET", "/consumers/v"),
    ("POST", "/rebalance/queues"),
    # -- cleanup
    ("DELETE", "/queues/v/q"),
    ("DELETE", "/exchanges/v/e"),
    ("DELETE", "/vhosts/v"),
)  # fmt: skip
"""Method, path below /api, body, and headers. `v` in a path is the virtual host of the test."""
