"""The `azureservicebus://` transport, for Azure Service Bus and compatible AMQP 1.0 servers.

`messages` defines the message format, `topology_log` stores the declarations, and `registry` the
live clients. `links` and `receiver` send and receive messages. `namespace` manages the queues and
their links, using the library objects from `clients`.
"""

from __future__ import annotations

from .servicebus_driver import FEATURES, ServiceBusDriver, transport

__all__ = ["FEATURES", "ServiceBusDriver", "transport"]
