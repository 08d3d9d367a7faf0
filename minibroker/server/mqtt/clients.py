"""What the MQTT clients of one virtual host share: their names, and the retained messages."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...model.vhost import VHost
from .retained import RetainedMessages
from .session import Session


@dataclass(slots=True)
class VHostClients:
    """Client names and retained messages of one virtual host. Used under the broker's lock."""

    retained: RetainedMessages
    sessions: dict[str, Session] = field(default_factory=dict)
    """Of the clients that are connected, by their identifiers."""


def clients_of(vhost: VHost) -> VHostClients:
    """What the clients of a virtual host share; it is made for the first of them."""
    if vhost.mqtt is None:
        vhost.mqtt = VHostClients(RetainedMessages(vhost))
    return vhost.mqtt
