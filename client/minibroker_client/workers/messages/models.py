"""Typed bodies: dataclasses, msgspec structs and Pydantic models."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from ...exceptions import DecodeError, EncodeError
from ...serialization import plain_format
from ...serialization.plain_values import Converter, is_plain
from ...serialization.validators import validator_for


class Model:
    """A validator for the bodies of one type. It can be pickled if its type can."""

    def __init__(self, body_type: Any) -> None:
        self.body_type = body_type
        self._validator = validator_for(body_type)

    def validate(self, value: Any) -> Any:
        """Convert a deserialized body to the type, or raise `DecodeError` with the reason."""
        try:
            return self._validator(value)
        except ValueError as error:
            name = self.body_type.__name__ if isinstance(self.body_type, type) else self.body_type
            invalid = DecodeError(f"the body is not a valid {name}: {error}")
            vars(invalid)["_has_private_cause"] = True
            raise invalid from error.__cause__ or error

    def __reduce__(self) -> tuple[Any, ...]:
        return model_of, (self.body_type,)


def model_of(body_type: Any) -> Model | None:
    """Return the validator for a type, or `None` if no type is given.

    Raises:
        ImportError: Neither msgspec nor Pydantic is installed.
        TypeError: The type cannot be validated.
    """
    if body_type is None:
        return None
    try:
        hash(body_type)
    except TypeError:
        return Model(body_type)
    return _cached_model(body_type, repr(body_type))


@lru_cache(256)
def _cached_model(body_type: Any, _spelling: str) -> Model:
    """Build a model once per spelling: `A | B` equals `B | A`, but the first match wins."""
    return Model(body_type)


def to_plain(value: Any, serializer: str | None) -> Any:
    """Replace the models in a body with values that JSON, msgpack and YAML can encode.

    Other serializers, such as pickle, receive the value unchanged.

    Raises:
        EncodeError: A model cannot be converted.
    """
    if is_plain(value) or not (name := plain_format(serializer)):
        return value
    try:
        return Converter(is_json=name == "json").body(value)
    except Exception as error:
        raise EncodeError(f"cannot encode {type(value).__name__} as {name}: {error}") from error
