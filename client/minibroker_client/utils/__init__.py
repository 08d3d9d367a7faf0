"""Utilities that Kombu programs import from `kombu.utils`.

This package exports the same top-level names as Kombu's and imports each one on first use.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.common.lazy_imports import lazy_getattr

from .uuid import uuid  # Imported eagerly, because a submodule has the same name.

if TYPE_CHECKING:
    from .collections import EqualityDict
    from .compat import fileno, maybe_fileno, nested, register_after_fork
    from .div import emergency_dump_state
    from .functional import fxrange, fxrangemax, maybe_list, reprcall, reprkwargs, retry_over_time
    from .imports import symbol_by_name
    from .objects import cached_property

__all__ = [
    "EqualityDict",
    "cached_property",
    "emergency_dump_state",
    "fileno",
    "fxrange",
    "fxrangemax",
    "maybe_fileno",
    "maybe_list",
    "nested",
    "register_after_fork",
    "reprcall",
    "reprkwargs",
    "retry_over_time",
    "symbol_by_name",
    "uuid",
]

__getattr__ = lazy_getattr(__name__, {
    "EqualityDict": "collections", "cached_property": "objects", "emergency_dump_state": "div",
    "fileno": "compat", "fxrange": "functional", "fxrangemax": "functional",
    "maybe_fileno": "compat", "maybe_list": "functional", "nested": "compat",
    "register_after_fork": "compat", "reprcall": "functional", "reprkwargs": "functional",
    "retry_over_time": "functional", "symbol_by_name": "imports",
})  # fmt: skip
