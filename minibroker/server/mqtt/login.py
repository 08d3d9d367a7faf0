"""Authentication of MQTT clients. Source: RabbitMQ documentation, "MQTT Plugin"."""

from __future__ import annotations

from ...wire.mqtt import Connect, MQTTError, Reason
from ..login import Authenticator


def log_in(authenticator: Authenticator, packet: Connect) -> tuple[str, str]:
    """Authenticate a client and return its user name and virtual host. Raises `AMQPError`."""
    if "authentication_method" in packet.properties:
        raise MQTTError(
            Reason.BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported"
        )
    mechanism, name, password = "PLAIN", packet.user, packet.password
    if name is None and password is None:
        name, password = "guest", b"guest"
        mechanism = "EXTERNAL" if authenticator.peer.certificate else "PLAIN"
    vhost, colon, user = (name or "").rpartition(":")
    response = b"\0" + user.encode() + b"\0" + (password or b"")
    authenticator.peer.protocol = "mqtt"
    user = authenticator.authenticate(mechanism, response)
    vhost = vhost if colon else "/"
    if vhost not in authenticator.broker.vhosts:
        detail = f"virtual host {vhost!r} does not exist"
        raise MQTTError(Reason.BAD_USER_NAME_OR_PASSWORD, detail)
    return user, vhost
