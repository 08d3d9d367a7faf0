"""The type of the `plant` fixture, which tests use to build a small source tree."""

from __future__ import annotations

from typing import Protocol

__all__ = ["Plant"]


class Plant(Protocol):
    """A function that writes one file of the test's source tree, creating its folders."""

    def __call__(self, name: str, text: str = "") -> None:
        """Write `text` to the path `name`, which is relative to the root of the tree."""
