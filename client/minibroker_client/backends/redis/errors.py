"""Classification of Redis's error replies, whose text is all that a script passes on."""

from __future__ import annotations

import re

OUT_OF_MEMORY_REASON = "Redis is full (maxmemory): it rejects new messages until memory is freed"


def is_full(error: Exception) -> bool:
    """Return whether Redis has reached `maxmemory` and cannot evict keys."""
    return "used memory > 'maxmemory'" in str(error)


def is_denied(error: Exception) -> bool:
    """Return whether the user's ACL forbids a command or a key."""
    pattern = "[Nn]o permissions to|user executing the script can't|ACL failure in script"
    return re.search(pattern, str(error)) is not None


def is_unusable_key(error: Exception) -> bool:
    """Return whether a key is forbidden by the user's ACL, or holds another program's data."""
    return re.search("[Nn]o permissions to access|WRONGTYPE", str(error)) is not None
