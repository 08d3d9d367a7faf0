"""Runtime parameters: named values that administrators set on the broker or a virtual host."""

from __future__ import annotations

from typing import Any, TypeAlias

Parameters: TypeAlias = dict[tuple[str | None, str, str], Any]
"""JSON values keyed by virtual host (None for the whole broker), component and name."""

METADATA = "vhost-metadata", "metadata"
"""The component and name of a virtual host's metadata."""
PROTECTED = "protected_from_deletion"
"""The metadata key that protects a virtual host from deletion."""
QUEUE_EXPIRY = "queue-expiry"
"""The component that overrides `x-expires`, in milliseconds, keyed by queue name."""
USER_LIMITS = "user-limits"
"""The component that holds per-user limits, keyed by user name."""
