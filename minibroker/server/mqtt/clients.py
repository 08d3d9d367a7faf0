"""State shared by the MQTT clients of one virtual host: client IDs and retained messages."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...core.broker import CoreBroker
from ...model.vhost import VHost
from .memory import QueueMemory
from .retained import RetainedMessages
from .session import Session


@dataclass(slots=True)
class VHostClients:
    """The connected MQTT clients and retained messages of one virtual host. Guarded by the lock."""

    vhost: VHost
    retained: RetainedMessages
    memory: QueueMemory = field(default_factory=QueueMemory)
    sessions: dict[str, Session] = field(default_factory=dict)
    """The sessions of the connected clients, by client ID."""


def clients_of(broker: CoreBroker, vhost: VHost) -> VHostClients:
    """Return the shared MQTT state of a virtual host, creating it on first use."""
    clients: VHostClients | None = broker._mqtt_clients.get(vhost.name)
    # The test kit replaces virtual hosts when it restarts a broker or restores a snapshot.
    if clients is None or clients.vhost is not vhost:
        retained = RetainedMessages(broker, vhost)
        clients = broker._mqtt_clients[vhost.name] = VHostClients(vhost, retained)
    return clients
