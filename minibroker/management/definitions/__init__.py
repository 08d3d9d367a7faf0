"""Exports and imports a broker's users, policies and topology in RabbitMQ's definitions format.

Source: RabbitMQ documentation, "Definitions"; files exported by a running 3.10; and
`rabbit_definitions` for the content in each version.
"""

from __future__ import annotations

from .changes import Changes
from .exporting import export_definitions
from .importing import import_definitions
from .reading import DefinitionsError, read_definitions

__all__ = [
    "Changes",
    "DefinitionsError",
    "export_definitions",
    "import_definitions",
    "read_definitions",
]
