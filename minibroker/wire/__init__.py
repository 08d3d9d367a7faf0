"""Wire formats: codecs for AMQP 0-9-1, AMQP 1.0, MQTT and STOMP."""
