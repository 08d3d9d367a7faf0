"""Replaces functions of other libraries with wrappers, at most once each."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from typing import Any, TypeAlias

Function: TypeAlias = Callable[..., Any]


def wrap_once(owner: object, name: str, wrap: Callable[[Function], Function]) -> None:
    """Replace an attribute with `wrap(attribute)`, unless that wrapper is already applied.

    `wrap` must use `functools.wraps`, which also copies the record of the earlier wrappers.
    """
    real = getattr(owner, name)
    applied = _wrappers_of(real)
    if wrap not in applied:
        wrapper: Any = wrap(real)
        wrapper.minibroker_wrappers = (*applied, wrap)
        setattr(owner, name, wrapper)


def unwrap(owner: object, name: str, wrap: Callable[[Function], Function]) -> None:
    """Undo `wrap_once`, unless other code has replaced or wrapped the attribute since."""
    wrapper = getattr(owner, name)
    real = getattr(wrapper, "__wrapped__", None)
    if _wrappers_of(wrapper)[-1:] == (wrap,) and wrap not in _wrappers_of(real):
        setattr(owner, name, real)


def _wrappers_of(function: object) -> tuple[object, ...]:
    return tuple(getattr(function, "__dict__", {}).get("minibroker_wrappers", ()))


def uvloop_class() -> type | None:
    """Return the class of uvloop's event loop, or `None` if uvloop is not installed."""
    return None if find_spec("uvloop") is None else import_module("uvloop").Loop
