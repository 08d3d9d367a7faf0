"""A broker's log in use: when and by whom it is written, and kept small.

`writer` writes batches, `upkeep` makes checkpoints and gives space back, `worker` is the thread
that does both in time, and `committer` says who does it when. `durability` opens and closes all
this for a broker, with the `options` that it was given.
"""

from __future__ import annotations

from .durability import Durability
from .options import DurabilityOptions

__all__ = ["Durability", "DurabilityOptions"]
