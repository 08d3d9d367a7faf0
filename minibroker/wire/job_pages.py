"""The encoding of the page in `jobs.list-ok`. Source: docs/reference/native-protocol.md."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from .native import pack, pack_properties, unpack, unpack_properties
from .properties import Properties

ListedJob: TypeAlias = tuple[int, Properties, bytes]
"""A job's due time in milliseconds since the epoch, its properties and its body."""


def pack_page(jobs: Iterable[ListedJob], following: str | None) -> bytes:
    """Encode jobs, and the start of the next page. Raises the errors of `pack_properties`."""
    rows = [[due, pack_properties(properties), body] for due, properties, body in jobs]
    return pack([rows, following])


def unpack_page(data: bytes) -> tuple[list[ListedJob], str | None]:
    """Decode the result of `pack_page`."""
    rows, following = unpack(data)
    return [(due, unpack_properties(packed), body) for due, packed, body in rows], following
