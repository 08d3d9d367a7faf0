"""The commands of version 2, whose arguments have the form `--name value`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from ...admin.http_api import NotFound
from . import operations
from .formats import version2_lines
from .notices import warn_of_inactive
from .session import Session
from .settings import FLAGS, OPTIONS, UsageError, take_options

OWN_FLAGS = {
    "idempotently",
    "predeclared_destination",
    "predeclared_source",
    "stdin",
    "stdout",
    "tracing",
}
OTHER_SPELLINGS = {
    "ack_mode": "-a", "apply_to": "--applies-to", "count": "-c", "exchange": "-e", "name": "-n",
    "payload": "-m", "properties": "-p", "queue": "-q", "routing_key": "-k", "user": "--username",
}  # fmt: skip
DECLARATION = "[durable=true] [auto_delete=false] [arguments={}]"
BINDING = "source destination_type destination [routing_key=] [arguments={}]"
POLICY = "name pattern definition [apply_to=all] [priority=0]"
POLICY_COLUMNS = "name vhost pattern apply-to priority definition"
QUEUE_COLUMNS = (
    "name vhost type durable auto_delete exclusive arguments node state consumers policy messages"
)
PARAMETER_COLUMNS = "name vhost component value"
MESSAGE_COLUMNS = (
    "payload_bytes redelivered exchange routing_key message_count properties payload "
    "payload_encoding"
)
LISTS = {
    "bindings": ("bindings {}", "vhost source destination destination_type routing_key arguments"),
    "channels": ("channels", "number name vhost state consumer_count confirm prefetch_count"),
    "connections": ("connections", "name node state protocol user peer_host peer_port channels"),
    "consumers": ("consumers", "consumer_tag active ack_required prefetch_count exclusive queue"),
    "exchanges": ("exchanges {}", "name vhost type durable auto_delete arguments"),
    "feature_flags": ("feature-flags", "name state stability provided_by"),
    "global_parameters": ("global-parameters", "name value"),
    "nodes": ("nodes", "name uptime mem_limit mem_alarm disk_free_limit disk_free_alarm"),
    "operator_policies": ("operator-policies", POLICY_COLUMNS),
    "parameters": ("parameters", PARAMETER_COLUMNS),
    "permissions": ("permissions", "user vhost configure read write"),
    "policies": ("policies", POLICY_COLUMNS),
    "queues": ("queues {}", QUEUE_COLUMNS),
    "user_limits": ("user-limits", "user value"),
    "users": ("users", "name tags password_hash"),
    "vhost_limits": ("vhost-limits {}", "vhost value"),
    "vhosts": ("vhosts", "name tags description default_queue_type"),
}
"""The path, in which `{}` is the virtual host, and the columns of each list."""
OVERVIEW = {
    "Product name": "product_name", "Product version": "product_version",
    "RabbitMQ version": "rabbitmq_version", "Erlang version": "erlang_version",
}  # fmt: skip
STREAM_ARGUMENTS = {
    "expiration": "x-max-age",
    "max_length_bytes": "x-max-length-bytes",
    "stream_max_segment_size_bytes": "x-stream-max-segment-size-bytes",
}
SHOVEL = (
    "name source_uri destination_uri [source_queue] [source_exchange] "
    "[source_exchange_routing_key] [destination_queue] [destination_exchange] "
    "[destination_exchange_routing_key] [ack_mode] [reconnect_delay] [predeclared_source] "
    "[predeclared_destination]"
)
UPSTREAM = (
    "name uri [ack_mode] [prefetch_count] [reconnect_delay] [queue_name] [consumer_tag] "
    "[exchange_name] [queue_type] [max_hops] [ttl] [message_ttl]"
)
PARAMETER_KEYS = {
    "destination_exchange": "dest-exchange",
    "destination_exchange_routing_key": "dest-exchange-key",
    "destination_queue": "dest-queue", "destination_uri": "dest-uri", "exchange_name": "exchange",
    "predeclared_destination": "dest-predeclared", "predeclared_source": "src-predeclared",
    "queue_name": "queue", "source_exchange": "src-exchange",
    "source_exchange_routing_key": "src-exchange-key", "source_queue": "src-queue",
    "source_uri": "src-uri", "ttl": "expires",
}  # fmt: skip
"""The keys of shovels and upstreams that differ from the names of their options."""


def usages() -> Iterator[str]:
    """Yield a line of help for each command."""
    for names, syntax, _ in TABLE:
        options = [f"--{word}".replace("--[", "[--") for word in syntax.split()]
        spelled = (word.replace("_", "-", word.partition("=")[0].count("_")) for word in options)
        yield " ".join([names.replace(", ", " | "), *spelled])


def parse(name: str, arguments: list[str]) -> tuple[dict[str, str], Callable[[Session], None]]:
    """Return the global options among a command's arguments, and the function that runs it.

    The command's own options, such as `--password` in `users declare`, have precedence.
    """
    syntax, run = COMMANDS[name]
    options = dict(OPTIONS)
    for each in operations.names_in(syntax):
        spelling = f"--{each.replace('_', '-')}"
        options[spelling] = options[OTHER_SPELLINGS.get(each, spelling)] = f".{each}"
    flags = {*FLAGS, *(f".{each}" for each in OWN_FLAGS)}
    found, rest = take_options(arguments, options, flags, anywhere=True)
    if rest:
        raise UsageError(f"the arguments of '{name}' must be in the --name value format")
    own = {key[1:]: found.pop(key) for key in list(found) if key.startswith(".")}
    fields = {} if "help" in found else operations.fields_of(syntax, own)
    fields.update(dict.fromkeys(OWN_FLAGS & fields.keys(), True))

    def command(session: Session) -> None:
        with suppress(*([NotFound] if "idempotently" in fields else [])):
            run(session, fields)

    return found, command


def _print(session: Session, items: list[dict[str, Any]], columns: str) -> None:
    for line in version2_lines(items, columns.split(), session.settings):
        print(line)


def _list(path: str, columns: str, session: Session, filters: Mapping[str, str]) -> None:
    items = session.get(*(part.format(session.vhost) for part in path.split()))
    items = [item for item in items if all(item[key] == filters[key] for key in filters)]
    warn_of_inactive(items)
    _print(session, items, columns)


def _show_overview(session: Session, _: object) -> None:
    overview = session.get("overview")
    items = [{"key": title, "value": overview.get(key)} for title, key in OVERVIEW.items()]
    _print(session, items, "key value")


def _declare(kind: str, session: Session, fields: dict[str, Any]) -> None:
    if "apply_to" in fields:
        fields["apply-to"] = fields.pop("apply_to")
    if kind == "queue":
        fields["arguments"].setdefault("x-queue-type", fields.pop("type"))
    operations.declare(kind, session, fields)


def _declare_stream(session: Session, fields: dict[str, Any]) -> None:
    for name in STREAM_ARGUMENTS.keys() & fields.keys():
        fields["arguments"][STREAM_ARGUMENTS[name]] = fields.pop(name)
    operations.declare("queue", session, {**fields, "queue_type": "stream", "durable": True})


def _delete(kind: str, session: Session, fields: dict[str, Any]) -> None:
    if kind == "binding":
        fields["properties_key"] = _properties_key(session, fields)
    operations.delete(kind, session, fields)


def _properties_key(session: Session, fields: dict[str, Any]) -> object:
    for binding in session.get(*operations.path_of("binding", session, fields)):
        if all(binding[key] == fields[key] for key in ("routing_key", "arguments")):
            return binding["properties_key"]
    raise NotFound("Not found: no binding has this routing key and these arguments")


def _set_parameter(component: str, session: Session, fields: dict[str, Any]) -> None:
    name = fields.pop("name")
    value = {PARAMETER_KEYS.get(key, key.replace("_", "-")): fields[key] for key in fields}
    operations.declare("parameter", session, {"component": component, "name": name, "value": value})


def _clear_parameter(component: str, session: Session, fields: dict[str, Any]) -> None:
    operations.delete("parameter", session, {"component": component, **fields})


def _publish(session: Session, fields: dict[str, Any]) -> None:
    is_routed = operations.publish(session, fields)
    print("Message published", "and routed successfully" if is_routed else "but NOT routed")


def _get(session: Session, fields: dict[str, Any]) -> None:
    fields["ackmode"] = fields.pop("ack_mode")
    _print(session, operations.get(session, fields), MESSAGE_COLUMNS)


def _import(session: Session, fields: dict[str, Any], one_vhost: bool = False) -> None:
    if len(fields) != 1:
        raise UsageError("either --file or --stdin is required")
    vhost = [session.vhost] if one_vhost else []
    operations.import_definitions(session, fields.get("file", "-"), *vhost)


def _export(session: Session, fields: dict[str, Any], one_vhost: bool = False) -> None:
    if len(fields) > 1:
        raise UsageError("--file and --stdout cannot be combined")
    vhost = [session.vhost] if one_vhost else []
    operations.export_definitions(session, fields.get("file", "-"), *vhost)


def _enable_flags(session: Session, fields: dict[str, Any]) -> None:
    flags = session.get("feature-flags")
    stable = [
        each for each in flags if (each["state"], each["stability"]) == ("disabled", "stable")
    ]
    for flag in [fields] if fields else stable:
        session.request("PUT", "feature-flags", flag["name"], "enable", body={})


def _check(name: str, session: Session, fields: dict[str, Any]) -> None:
    session.get("health", "checks", name, *fields.values())
    session.say("health check passed")


def _objects(
    kind: str, group: str, syntax: str, identity: str = "name"
) -> Iterator[tuple[str, str, Callable[..., None]]]:
    """Yield the commands that declare and delete one kind of object."""
    noun = group if kind == "permission" else kind
    declare, delete = ("set", "clear") if kind.endswith("parameter") else ("declare", "delete")
    yield f"{group} {declare}, declare {noun}", syntax, partial(_declare, kind)
    yield f"{group} {delete}, delete {noun}", f"{identity} [idempotently]", partial(_delete, kind)


FILTERS = {"parameters": "[component]", "user_limits": "[user]"}
TABLE: list[tuple[str, str, Callable[..., None]]] = [
    *_objects("binding", "bindings", BINDING, BINDING),
    *_objects("exchange", "exchanges", f"name [type=direct] {DECLARATION}"),
    *_objects("global_parameter", "global_parameters", "name value"),
    *_objects("operator_policy", "operator_policies", POLICY),
    *_objects("parameter", "parameters", "name component value", "name component"),
    *_objects("permission", "permissions", "user configure read write", "user"),
    *_objects("policy", "policies", POLICY),
    *_objects("queue", "queues", f"name [type=classic] {DECLARATION}"),
    *_objects("user", "users", "name [password] [password_hash] [tags=]"),
    *_objects("user_limit", "user_limits", "user name value", "user name"),
    *_objects("vhost", "vhosts", "name [default_queue_type] [description] [tracing]"),
    *_objects("vhost_limit", "vhost_limits", "name value"),
    *(
        (f"{name} list, list {name}", FILTERS.get(name, ""), partial(_list, *each))
        for name, each in LISTS.items()
    ),
    (
        "streams declare, declare stream",
        "name expiration [max_length_bytes] [stream_max_segment_size_bytes] [arguments={}]",
        _declare_stream,
    ),
    ("streams delete, delete stream", "name [idempotently]", partial(_delete, "queue")),
    ("exchanges bind", BINDING, partial(_declare, "binding")),
    ("exchanges unbind", f"{BINDING} [idempotently]", partial(_delete, "binding")),
    ("queues purge, purge queue", "name", partial(operations.purge, "queue")),
    ("connections close, close connection", "name [idempotently]", partial(_delete, "connection")),
    (
        "publish message",
        "[exchange] [routing_key=] [payload=test] [payload_file] [properties={}]",
        _publish,
    ),
    ("get messages", "queue [count=1] [ack_mode=ack_requeue_false]", _get),
    ("definitions import, import definitions", "[file] [stdin]", _import),
    ("definitions export, export definitions", "[file] [stdout]", _export),
    ("definitions import_into_vhost", "[file] [stdin]", partial(_import, one_vhost=True)),
    ("definitions export_from_vhost", "[file] [stdout]", partial(_export, one_vhost=True)),
    ("show overview", "", _show_overview),
    ("feature_flags enable", "name", _enable_flags),
    ("feature_flags enable_all", "", _enable_flags),
    ("health_check local_alarms", "", partial(_check, "local-alarms")),
    ("health_check cluster_wide_alarms", "", partial(_check, "alarms")),
    ("health_check node_is_quorum_critical", "", partial(_check, "node-is-quorum-critical")),
    ("health_check port_listener", "port", partial(_check, "port-listener")),
    ("health_check protocol_listener", "protocol", partial(_check, "protocol-listener")),
    ("shovels declare_amqp091", SHOVEL, partial(_set_parameter, "shovel")),
    ("shovels delete, delete shovel", "name [idempotently]", partial(_clear_parameter, "shovel")),
    ("shovels list_all", "", partial(_list, "shovels", "name vhost type state reason")),
    (
        (
            "federation declare_upstream, federation declare_upstream_for_exchanges, "
            "federation declare_upstream_for_queues"
        ),
        UPSTREAM,
        partial(_set_parameter, "federation-upstream"),
    ),
    (
        "federation delete_upstream",
        "name [idempotently]",
        partial(_clear_parameter, "federation-upstream"),
    ),
    (
        "federation list_all_upstreams",
        "",
        partial(_list, "parameters federation-upstream", PARAMETER_COLUMNS),
    ),
]
"""The names, the syntax and the function of each command."""
COMMANDS = {name: (syntax, run) for names, syntax, run in TABLE for name in names.split(", ")}
