"""The differences between RabbitMQ, data directories and backends."""
