"""Loading of the serializers, compression codecs and matchers that installed packages provide."""

from __future__ import annotations

from functools import cache
from typing import Any

from .advice import warn_user


@cache
def load_entry_points(group: str) -> dict[str, Any]:
    """Load the entry points of a group and return their objects by name.

    The first call reads the metadata of all installed packages, which takes milliseconds, so call
    this only after a registry lookup has failed. An entry point that fails to load is skipped with
    a warning.
    """
    from importlib.metadata import entry_points  # noqa: PLC0415 -- slow to import

    found = {}
    for point in entry_points(group=group):
        try:
            found[point.name] = point.load()
        except Exception as error:  # noqa: BLE001 -- third-party code may raise anything
            warn_user(
                f"cannot load entry point {point.name!r} ({point.value}) in group {group}: {error}"
            )
    return found
