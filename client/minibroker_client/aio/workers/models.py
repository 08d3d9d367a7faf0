"""Typed bodies: dataclasses, msgspec structs and Pydantic models."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from ...exceptions import DecodeError


@dataclass(slots=True)
class Model:
    """A validator for the bodies of one type. It can be pickled if its type can."""

    body_type: Any

    def validate(self, value: Any) -> Any:
        """Convert a deserialized body to the type, or raise `DecodeError`."""
        try:
            return import_module("msgspec").convert(value, self.body_type)
        except ValueError as error:
            raise DecodeError(str(error)) from error


def model_of(_function: Callable[..., Any] | None, body_type: Any) -> Model | None:
    """Return the validator for a type, or `None` if no type is given."""
    return None if body_type is None else Model(body_type)


def to_plain(value: Any, serializer: str | None) -> Any:
    """Prepare a body for a serializer."""
    return value
