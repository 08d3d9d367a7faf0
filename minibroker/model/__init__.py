"""The AMQP model: virtual hosts, exchanges, queues and channels, without I/O, clock or threads."""
