"""In-memory snapshots of a broker's state, which can be loaded into any number of brokers.

To copy a data directory, use `Broker.snapshot` instead.
"""

from .from_broker import take
from .images import Snapshot
from .through_log import after_restart
from .to_broker import apply

__all__ = ["Snapshot", "after_restart", "apply", "take"]
