"""What is wrong with a topology, or was wrong with how it was used, although no test failed.

`lint` asks a virtual host and what was recorded of it, and changes nothing.
"""

from .findings import Finding, describe, lint
from .rules import RULES

__all__ = ["RULES", "Finding", "describe", "lint"]
