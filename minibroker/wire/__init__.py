"""Wire formats: encoders and decoders for AMQP 0-9-1, AMQP 1.0, MQTT and the native protocol."""
