"""Closes the connections of a broker that is about to be reset or restored."""

from __future__ import annotations

from ..errors import ConnectionForced
from ..model.broker_model import BrokerModel
from ..server.protocol import server_connection_of


def close_all(model: BrokerModel, error: ConnectionForced) -> None:
    """Close all connections and process the effects immediately, such as MQTT will messages."""
    for connection in model.stop_deliveries(model.connections()):
        connection.close(error)
        if (client := server_connection_of(connection)) is not None:
            client.poll_broker()
