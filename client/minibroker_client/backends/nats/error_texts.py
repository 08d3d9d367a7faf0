"""The errors for which NATS offers only text. JetStream API errors have codes instead."""

from __future__ import annotations

import re
from typing import Any

_VIOLATION = re.compile(r'permissions violation for (?:publish|subscription) to "([^"]*)')


def is_login_rejected(error: Exception) -> bool:
    """Return whether the server rejected the credentials."""
    # `-ERR` has no code, and nats-py raises its base class during the handshake.
    return "authorization violation" in str(error).lower()


def denied_subject(error: Exception) -> str | None:
    """Return the lower-case subject of a permissions violation, or `None` for another error."""
    found = _VIOLATION.search(str(error).lower())  # only the text of `-ERR` names the subject
    return found[1] if found else None


def exceeds_byte_limit(status: Any) -> bool:
    """Return whether a pull ended because the next message did not fit into its byte limit."""
    # The status code, 409, also stands for a deleted consumer and a change of leader.
    return "MaxBytes" in (status.headers or {}).get("Description", "")
