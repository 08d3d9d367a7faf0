"""Lint: finds mistakes in a topology and in its use that did not make a test fail.

`lint` reads a virtual host and its recorded history, and changes nothing.
"""

from .findings import Finding, describe, lint
from .rules import RULES

__all__ = ["RULES", "Finding", "describe", "lint"]
