"""Commits and compaction for an open log.

`LogWriter` writes batches. `Compactor` writes checkpoints and reclaims disk space. `CommitWorker`
is the background thread that runs both, and `Committer` decides which thread commits and when.
`Durability` opens and closes all of them for a broker, as configured by `DurabilityOptions`.
"""

from __future__ import annotations

from .durability import Durability
from .options import DiskLimits, DurabilityOptions

__all__ = ["DiskLimits", "Durability", "DurabilityOptions"]
