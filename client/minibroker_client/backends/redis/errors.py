"""Classification of Redis's error replies by their code, which is the reply's first word."""

from __future__ import annotations

import re

from ...remote.driver import DriverError
from ..core.shared import import_optional

OUT_OF_MEMORY_REASON = "Redis is full (maxmemory): it rejects new messages until memory is freed"
_EXCEPTION_CLASSES = {
    "CROSSSLOT": "ClusterCrossSlotError",
    "LOADING": "BusyLoadingError",
    "MASTERDOWN": "MasterDownError",
    "MOVED": "MovedError",
    "NOPERM": "NoPermissionError",
    "OOM": "OutOfMemoryError",
    "READONLY": "ReadOnlyError",
}
"""The codes that redis-py may replace with a class. Version 5 keeps the cluster's codes."""
_CODE = re.compile(r"(?:[^@]*(?:@user_script: ?\d+: )+-?)?([A-Z]{3,}) ")
"""The code of a reply. Redis 6.2 puts the position in the script before it."""


def error_code(error: BaseException) -> str:
    """Return the code of a redis-py error or of a `DriverError` that wraps one, or else ""."""
    if isinstance(error, DriverError):
        error = error.__cause__ or error
    exceptions = import_optional("redis.exceptions", "redis")
    for code, name in _EXCEPTION_CLASSES.items():
        if isinstance(error, getattr(exceptions, name)):
            return code
    found = _CODE.match(str(error)) if isinstance(error, exceptions.ResponseError) else None
    return found[1] if found else ""


def is_full(reply: object) -> bool:
    """Return whether a reply shows that Redis has reached `maxmemory` and cannot evict keys."""
    return isinstance(reply, Exception) and error_code(reply) == "OOM"


def is_cross_slot(reply: object) -> bool:
    """Return whether a reply rejects a request because its keys are in different slots."""
    return isinstance(reply, Exception) and error_code(reply) == "CROSSSLOT"


def is_missing_group(error: Exception) -> bool:
    """Return whether a stream or its consumer group does not exist."""
    return error_code(error) == "NOGROUP"


def rejects_all_writes(error: Exception) -> bool:
    """Return whether the server's state allows neither publishing nor consuming."""
    return error_code(error) in {"READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS", "MISCONF"}


def is_denied(error: Exception) -> bool:
    """Return whether the user's ACL forbids a command or a key."""
    return _denied_resource(error) is not None


def is_unusable_key(error: Exception) -> bool:
    """Return whether a key is forbidden by the user's ACL, or holds another program's data."""
    return error_code(error) == "WRONGTYPE" or _denied_resource(error) == "key"


def _denied_resource(error: Exception) -> str | None:
    """Return "key" or "command" for an ACL denial, and `None` for any other error."""
    # Redis offers only text here: NOPERM covers both keys and commands, and a denial inside a
    # script has the generic code ERR.
    text = str(error)
    in_script = re.search("user executing the script can't|ACL failure in script", text)
    if error_code(error) != "NOPERM" and not in_script:
        return None
    return "key" if "permissions to access" in text else "command"


def moved_to(error: Exception) -> tuple[str, int] | None:
    """Return the host and port of a MOVED reply, or `None` for any other error."""
    if error_code(error) != "MOVED":
        return None
    host, _, port = str(error).split()[-1].rpartition(":")
    return host, int(port)
