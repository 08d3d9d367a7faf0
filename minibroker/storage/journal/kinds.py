"""The record kinds used in the log and in checkpoints. A kind's number is never reused.

docs/reference/log-format.md specifies the contents of each kind.
"""

from __future__ import annotations

from typing import Final

# Message events, in the log.
MESSAGE: Final = 1
SETTLED: Final = 2
DELIVERED: Final = 3
RETURNED: Final = 4
STREAM: Final = 5

# The current time, in the log and in checkpoints.
TIME: Final = 6
BOOT_TIME: Final = 7

# Declarations: each change in the log, and the current state in checkpoints.
VHOST_ADDED: Final = 16
VHOST_REMOVED: Final = 17
EXCHANGE_ADDED: Final = 18
EXCHANGE_REMOVED: Final = 19
QUEUE_ADDED: Final = 20
QUEUE_REMOVED: Final = 21
BOUND: Final = 22
UNBOUND: Final = 23
USER_ADDED: Final = 24
PERMISSIONS_SET: Final = 25
POLICY_SET: Final = 26
POLICY_REMOVED: Final = 27
LIMITS_SET: Final = 28
PASSWORD_SET: Final = 29
USER_REMOVED: Final = 30
PERMISSIONS_CLEARED: Final = 31
PARAMETER_SET: Final = 32

# The contents of queue stores, in checkpoints only.
PLACE: Final = 40
PAGES: Final = 41
LOOSE: Final = 42
NEXT_PLACE: Final = 43
SIZED_PAGES: Final = 44
DELAYED_PAGES: Final = 45
END: Final = 63

ENTRY_LISTS = frozenset({PAGES, SIZED_PAGES, DELAYED_PAGES, LOOSE})
"""The kinds that list a store's entries. Their payloads start with the store ID."""

FIELDS = {
    SETTLED: "place seqs",
    DELIVERED: "place seqs",
    RETURNED: "place rows",
    STREAM: "place first size",
    TIME: "time wall doubts steps",
    BOOT_TIME: "time wall doubts steps boot uptime",
    VHOST_ADDED: "name",
    VHOST_REMOVED: "name",
    EXCHANGE_ADDED: "vhost name type auto_delete internal arguments place",
    EXCHANGE_REMOVED: "vhost name",
    QUEUE_ADDED: "place vhost name auto_delete server_named type by_priority arguments",
    QUEUE_REMOVED: "place",
    BOUND: "vhost source to_queue destination routing_key arguments",
    UNBOUND: "vhost source to_queue destination routing_key arguments",
    USER_ADDED: "name tags connections",
    PASSWORD_SET: "user hash",
    USER_REMOVED: "name",
    PERMISSIONS_CLEARED: "user vhost",
    PERMISSIONS_SET: "user vhost permissions topics",
    POLICY_SET: "vhost name operator pattern definition priority apply_to",
    POLICY_REMOVED: "vhost name operator",
    PARAMETER_SET: "vhost component name value",
    LIMITS_SET: "vhost queues exchanges connections",
    NEXT_PLACE: "place",
    PLACE: "place last_seq expiring first size rows",
    PAGES: "place priority pages",
    SIZED_PAGES: "place priority pages",
    DELAYED_PAGES: "place pages",
    LOOSE: "place priority seqs positions shares",
}
"""The field names of each record kind other than `MESSAGE`, in the order of `decode_values`."""
