"""Definitions: everything that is declared in a broker, as the file that RabbitMQ has for it.

Source: RabbitMQ documentation, "Definitions"; files of a running 3.10, and `rabbit_definitions` for
what is in them in each version.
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
