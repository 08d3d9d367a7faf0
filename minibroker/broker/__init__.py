"""The embeddable `Broker`, with its lock, timer thread and in-process connections."""
