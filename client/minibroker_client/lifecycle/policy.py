"""The deliberate differences between the recovery of the blocking and the asyncio client."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RecoveryPolicy:
    """How a client treats its channels and consumers after an error or a reconnect."""

    errors_end_consumers: bool
    """Whether a channel error ends each consumer unless it `resumes`. If not, all restart."""
    waits_for_missing_queues: bool
    """Whether a consumer that cannot be restarted waits for its queue. If not, it is cancelled,
    unless the queue's cluster node is down.
    """
    owns_channels: bool
    """Whether the connection retains channels that the application no longer refers to."""


BLOCKING = RecoveryPolicy(
    errors_end_consumers=False,  # Kombu programs catch a channel error and keep draining
    waits_for_missing_queues=False,  # Kombu programs expect `on_cancel`
    owns_channels=False,  # failed channels stay restorable, so abandoned ones would accumulate
)
ASYNCIO = RecoveryPolicy(
    errors_end_consumers=True, waits_for_missing_queues=True, owns_channels=True
)
