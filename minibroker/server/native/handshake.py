"""The native protocol handshake: the protocol header, HELLO, LOGIN and OPEN."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...common.protocol_number import ANNOUNCEMENT
from ...errors import CommandInvalid, NotAllowed, SyntaxInvalid
from ...jobs.features import FEATURES
from ...model.jobs import native_job_features
from ...wire.amqp import encode_table
from ...wire.fields import short
from ...wire.native import BRIDGE_SOURCE, FRAME_MIN, HELLO, MAGIC, OPEN, frame
from ..amqp.handshake import directory_id, server_properties
from ..protocol import STARTING, State
from .bridge_source import BridgeChannel, BridgeDeliveryEncoder
from .deliveries import NativeDeliveryEncoder

if TYPE_CHECKING:
    from .native_connection import NativeConnection

CAPABILITIES = frozenset({
    "authentication_failure_close", "connection.blocked", "consumer_cancel_notify",
})  # fmt: skip
"""The AMQP capabilities that every native protocol client must support."""
FIELDS: dict[str, tuple[type, Any]] = {
    "mechanism": (str, "PLAIN"),
    "response": (bytes, b""),
    "vhost": (str, "/"),
    "frame_max": (int, 0),
    "heartbeat": (int, 0),
    "credit": (int, 0),
    "cluster_id": (bool, False),
    "returns_rejected": (bool, False),
    "properties": (dict, None),
}
"""The type and default of each LOGIN field."""
MAX_HEARTBEAT = 0xFFFF


def handle_protocol_header(connection: NativeConnection, header: bytes) -> None:
    """Send the server's protocol header, then HELLO, or close if the client's version differs."""
    connection.write(MAGIC)
    if header != MAGIC:
        connection.hang_up(f"the client uses an unsupported native protocol version: {header!r}")
        return
    connection.state = STARTING
    own, settings = server_properties(connection.broker.profile), connection.settings
    hello = {
        **{name: own[name] for name in ("product", "version", "information", "platform")},
        FEATURES: native_job_features(connection.broker._model),
        **ANNOUNCEMENT,
        "mechanisms": [each for each in connection.authenticator.mechanisms if each != "ANONYMOUS"],
        "frame_max": settings.native_frame_max,
        "channel_max": settings.channel_max or 0xFFFF,
        "heartbeat": settings.heartbeat,
        **directory_id(connection),
    }
    connection.write(frame([HELLO, 0, hello]))


def login(connection: NativeConnection, _: int, payload: list[Any]) -> None:
    """Handle LOGIN: authenticate, negotiate limits and open the virtual host.

    Raises `AMQPError`.
    """
    if connection.state is not STARTING:
        raise CommandInvalid("LOGIN is only allowed once, as the first frame")
    fields = _fields(payload)
    connection.client_properties = fields["properties"] or {}
    if not connection.try_log_in(fields["mechanism"], fields["response"]):
        return
    server_frame_max = connection.settings.native_frame_max
    frame_max = min(fields["frame_max"] or server_frame_max, server_frame_max)
    if frame_max < FRAME_MIN:
        raise NotAllowed(f"frame_max = {frame_max} is lower than the minimum ({FRAME_MIN})")
    connection.frame_max = connection.reader.limit = frame_max
    connection.channel_max = connection.settings.channel_max or 0xFFFF
    encoder_type = NativeDeliveryEncoder
    if connection.client_properties.get(BRIDGE_SOURCE) is True:
        encoder_type, connection.channel_type = BridgeDeliveryEncoder, BridgeChannel
    connection.deliveries = encoder_type(
        frame_max, connection.shorten_headers, fields["credit"], not fields["cluster_id"]
    )
    connection.heartbeats.start(connection.now(), fields["heartbeat"])
    connection.attach(fields["vhost"])
    connection.state = State.OPEN
    agreed = {"frame_max": frame_max, "heartbeat": fields["heartbeat"]}
    if fields["returns_rejected"]:
        assert connection.model is not None
        agreed["returns_rejected"] = connection.model._returns_rejected = True
    connection.write(frame([OPEN, 0, agreed]))


def _fields(payload: list[Any]) -> dict[str, Any]:
    if len(payload) != 3 or type(payload[2]) is not dict:
        raise SyntaxInvalid("LOGIN must contain exactly one map")
    given = payload[2]
    fields: dict[str, Any] = {}
    for name, (kind, default) in FIELDS.items():
        value = given.get(name, default)
        if value is not default and type(value) is not kind:
            raise SyntaxInvalid(
                f"LOGIN field {name} must be {kind.__name__}, not {short.repr(value)}"
            )
        fields[name] = value
    for name in ("frame_max", "heartbeat", "credit"):
        if fields[name] < 0:
            raise SyntaxInvalid(f"LOGIN field {name} must be at least 0, not {fields[name]}")
    if fields["heartbeat"] > MAX_HEARTBEAT:
        raise SyntaxInvalid(
            f"LOGIN field heartbeat must be at most {MAX_HEARTBEAT}, not {fields['heartbeat']}"
        )
    try:
        encode_table(fields["properties"] or {})
    except (TypeError, ValueError) as error:
        raise SyntaxInvalid(f"LOGIN field properties: {error}") from None
    return fields
