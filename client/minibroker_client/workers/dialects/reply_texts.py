"""The facts that RabbitMQ reveals only in its reply texts. MiniBroker uses the same texts."""

from __future__ import annotations


def is_shutdown(reason: Exception | None) -> bool:
    """Return whether a broker closed a connection because it was shutting down."""
    return "shutdown" in str(reason)


def explain_consumer_loss(error: Exception | None) -> str:
    """Describe why a consumer has ended. Without an error, the broker has cancelled it."""
    if error is None:
        return (
            "the broker cancelled it, because the queue was deleted or became unavailable, or a "
            "job exceeded the consumer timeout"
        )
    if "delivery acknowledgement" in str(error):
        return (
            "a job exceeded the consumer timeout, so it will run again. Raise the limit with the "
            f"queue argument x-consumer-timeout ({error})"
        )
    return str(error)
