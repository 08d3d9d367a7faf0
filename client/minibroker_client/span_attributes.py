"""The attributes that OpenTelemetry's semantic conventions for messaging define for spans.

All transports have RabbitMQ's exchanges and routing keys, so destinations follow its conventions.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from minibroker.common.urls import LOCAL_SCHEMES
from minibroker.jobs.names import REPLY_QUEUE_PREFIX
from minibroker.wire.properties import PSEUDO_QUEUE

from .settings.options import TLS_PORTS, family_of
from .settings.parameters import Parameters
from .settings.tls import TLS_SCHEMES
from .transport import get_transport

SYSTEMS = {
    "amqp": "rabbitmq", "azureservicebus": "servicebus", "sqs": "aws_sqs",
    **dict.fromkeys(LOCAL_SCHEMES, "minibroker"),
}  # fmt: skip
"""The values of `messaging.system` that differ from the canonical scheme."""
TEMPORARY_PREFIXES = "amq.gen-", PSEUDO_QUEUE, REPLY_QUEUE_PREFIX
"""The prefixes of generated queue names, which would make the number of span names unlimited."""


def server_attributes(url: Parameters | None) -> dict[str, Any]:
    """Describe a broker. The address and port are omitted unless the URL determines them."""
    if url is None or url.broker is not None:
        return {"messaging.system": "minibroker"}
    family = family_of(url.transport)
    attributes: dict[str, Any] = {"messaging.system": SYSTEMS.get(family, family)}
    host = url.hostname or ("localhost" if family in TLS_PORTS else "")
    if host and "," not in host and family not in LOCAL_SCHEMES:
        attributes["server.address"] = host
        if not host.startswith("/") and (port := url.port or _default_port(url, family)):
            attributes["server.port"] = port
    return attributes


def _default_port(url: Parameters, family: str) -> int | None:
    if family in TLS_PORTS and (url.ssl or url.transport in TLS_SCHEMES):
        return TLS_PORTS[family]
    if family != "postgresql" and url.transport not in {"mongodb+srv", "sentinel"}:  # looked up
        with suppress(ValueError, ImportError):  # the attempt to connect reports these
            return get_transport(url.transport).default_port
    return None


def operation_attributes(
    kind: str, url: Parameters | None, exchange: str, routing_key: str, queue: str = ""
) -> dict[str, Any]:
    """Describe a `send`, `receive` or `process` operation, with its broker and destination."""
    parts = exchange, routing_key, "" if queue == routing_key else queue
    attributes = server_attributes(url) | {
        "messaging.operation.name": "publish" if kind == "send" else kind,
        "messaging.operation.type": kind,
        "messaging.destination.name": ":".join(filter(None, parts)) or "amq.default",
    }
    if routing_key.startswith(TEMPORARY_PREFIXES) or queue.startswith(TEMPORARY_PREFIXES):
        attributes["messaging.destination.temporary"] = True
    if routing_key and attributes["messaging.system"] == "rabbitmq":
        attributes["messaging.rabbitmq.destination.routing_key"] = routing_key
    return attributes


def id_attributes(message_id: str | None, correlation_id: str | None) -> dict[str, str]:
    """Describe the identifiers that a message has."""
    ids = {"messaging.message.id": message_id, "messaging.message.conversation_id": correlation_id}
    return {name: value for name, value in ids.items() if value}


def span_name(attributes: dict[str, Any]) -> str:
    """Return the operation's name, followed by the destination unless that is temporary."""
    name: str = attributes["messaging.operation.name"]
    is_temporary = "messaging.destination.temporary" in attributes
    return name if is_temporary else f"{name} {attributes['messaging.destination.name']}"
