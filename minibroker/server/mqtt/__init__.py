"""The server side of MQTT 3.1, 3.1.1 and 5, without I/O.

`mqtt_connection` parses and answers packets. `session` maps a client's `subscriptions` and
publishes to the model's `queues`, and `sender` encodes its deliveries. `conversion` translates
topics and properties to and from AMQP. `retained` stores the last retained message of each topic,
`memory` applies the memory limit, and `clients` holds the state shared within a virtual host.

Source: RabbitMQ 4's MQTT plugin (`rabbit_mqtt_processor` and `mc_mqtt`).
"""

from __future__ import annotations

from .mqtt_connection import MQTTConnection

__all__ = ["MQTTConnection"]
