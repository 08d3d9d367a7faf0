"""The `mqtt://` and `mqtts://` transport, which can only be the source or target of a bridge.

MQTT has no leases, no requeueing and no queues, so waiting messages are stored at the link's other
end.
"""

from __future__ import annotations

from .adapter import transport

__all__ = ["transport"]
