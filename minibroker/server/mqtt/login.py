"""Authentication of MQTT clients. Source: RabbitMQ documentation, "MQTT Plugin"."""

from __future__ import annotations

from ...wire.mqtt import Connect, MQTTError, Reason
from ..login import Authenticator


def log_in(authenticator: Authenticator, packet: Connect, client_id: str) -> tuple[str, str]:
    """Authenticate a client and return its user name and virtual host. Raises `AMQPError`."""
    if "authentication_method" in packet.properties:
        raise MQTTError(
            Reason.BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported"
        )
    settings, peer = authenticator.settings, authenticator.peer
    peer.protocol = "mqtt"
    vhost, colon, name = (packet.user or "").rpartition(":")
    vhost = vhost if colon else settings.mqtt_vhost
    authenticator.context = {"vhost": vhost, "client_id": client_id}
    if packet.user is not None or packet.password is not None:
        user = authenticator.with_password("PLAIN", name, packet.password or b"")
    elif peer.certificate and settings.mqtt_cert_login:
        user = authenticator.with_certificate()
    else:
        user = authenticator.anonymously("PLAIN", settings.mqtt_anonymous_user)
    if vhost not in authenticator.broker.vhosts:
        detail = f"virtual host {vhost!r} does not exist"
        raise MQTTError(Reason.BAD_USER_NAME_OR_PASSWORD, detail)
    return user, vhost
