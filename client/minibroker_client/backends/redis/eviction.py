"""Detection of a server that deletes queues when it is full.

The `allkeys-*` policies evict any key, and a queue is one key. The `volatile-*` policies evict only
keys with a TTL, which queues do not have. Source: redis.io, "Key eviction".
"""

from __future__ import annotations

from .errors import is_denied
from .master import Master


class EvictionCheck:
    """Reads the current master's eviction policy from INFO. Managed services forbid CONFIG."""

    def __init__(self, master: Master) -> None:
        self._master = master
        self._is_denied = False
        """Whether the ACL forbids INFO. Each further attempt would add to the server's ACL log."""

    def obstacle(self) -> str | None:
        """Return an error message if the server may evict queues. Use it inside `Master.call`."""
        if self._is_denied:
            return None
        try:
            memory = self._master.client.info("memory")
        except self._master.redis.ResponseError as error:  # INFO is optional
            self._is_denied = is_denied(error)
            return None
        policy = str(memory.get("maxmemory_policy"))
        # 0 means no limit. A managed service may omit the field, but always has a limit.
        if not policy.startswith("allkeys") or memory.get("maxmemory") == 0:
            return None
        return (
            f"the message was not published, because Redis has maxmemory-policy {policy} and "
            "deletes whole queues when it reaches maxmemory. Set maxmemory-policy to noeviction or "
            "a volatile-* policy, or use a Redis server that is not a cache"
        )
