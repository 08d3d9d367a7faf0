"""The server's side of MQTT 3.1, 3.1.1 and 5, without sockets: bytes in, bytes out.

`mqtt_connection` reads packets and answers them; `session` is what a client subscribed to and has
not acked, on the model's queues; `conversion` turns topics and properties into AMQP's and back;
`retained` keeps the last message of each topic, `clients` what those of a virtual host share.
As RabbitMQ 4's plugin has it (its `rabbit_mqtt_processor` and `mc_mqtt`).
"""

from __future__ import annotations

from .mqtt_connection import MQTTConnection

__all__ = ["MQTTConnection"]
