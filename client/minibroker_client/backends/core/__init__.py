"""The AMQP semantics that all backends share, and the interface of their drivers."""
