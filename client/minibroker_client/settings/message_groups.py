"""The headers that carry the `MessageGroupId` and `MessageDeduplicationId` arguments of `publish`.

AMQP has no such properties. As headers, they pass through routing and publish buffers like any
other. The SQS driver passes them to SQS, and other transports deliver them as ordinary headers.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

GROUP_HEADER = "x-message-group-id"
DEDUPLICATION_HEADER = "x-message-deduplication-id"


def with_group_headers(
    headers: Mapping[str, Any] | None, group_id: object, deduplication_id: object
) -> dict[str, Any]:
    """Return a copy of `headers` with a header for each ID that is given."""
    given = {GROUP_HEADER: group_id, DEDUPLICATION_HEADER: deduplication_id}
    return dict(headers or ()) | {name: str(value) for name, value in given.items() if value}
