"""The former path of `storage`."""

from . import filesystem

__all__ = ["filesystem"]
