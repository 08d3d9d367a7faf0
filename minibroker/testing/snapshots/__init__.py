"""What a broker holds in memory, taken once and given to any number of brokers.

For a log on a disk there is `Broker.snapshot`.
"""

from .from_broker import take
from .images import Snapshot
from .through_log import after_restart
from .to_broker import apply

__all__ = ["Snapshot", "after_restart", "apply", "take"]
