"""`azureservicebus://`: Azure Service Bus, and what speaks its AMQP 1.0.

`messages` is how a message looks there, `fact_log` where what is declared is kept, `links` and
`receiver` how queues are sent to and received from, `namespace` which of these there are.
"""

from __future__ import annotations

from .servicebus_driver import FEATURES, ServiceBusDriver, transport

__all__ = ["FEATURES", "ServiceBusDriver", "transport"]
