"""Importing objects by their dotted names."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any

__all__ = ["symbol_by_name"]


def symbol_by_name(
    name: Any,
    aliases: Mapping[str, str] | None = None,
    imp: Callable[..., Any] | None = None,
    package: str | None = None,
    sep: str = ".",
    default: Any = None,
    **kwargs: Any,
) -> Any:
    """Import and return the object named `package.module:Name` or `package.module.Name`.

    A `name` that is not a string is returned unchanged. `aliases` maps short names to full ones. If
    the import fails, `default` is returned unless it is `None`. `imp(module, package=…, **kwargs)`
    replaces `importlib.import_module`.
    """
    if not isinstance(name, str):
        return name
    name = (aliases or {}).get(name) or name
    module_name, _, symbol = name.rpartition(":" if ":" in name else sep)
    if not module_name:
        module_name, symbol = (package, symbol) if package else (symbol, "")
    try:
        module = (imp or import_module)(module_name, package=package, **kwargs)
        return getattr(module, symbol) if symbol else module
    except ValueError as error:
        raise ValueError(f"cannot import {name!r}: {error}") from error
    except ImportError, AttributeError:
        if default is None:
            raise
        return default
