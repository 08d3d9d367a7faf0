"""Faults: what a broker under test does on purpose that a real one does at the worst moment.

They work on the model and on the server's sockets.
"""

from .case import Case
from .fault import Fault
from .faults import FaultRecord, Faults

__all__ = ["Case", "Fault", "FaultRecord", "Faults"]

Happening = FaultRecord
"""An earlier name."""
