"""Converts dataclasses, msgspec structs and Pydantic models to dicts, lists and scalars.

Neither library is imported unless the application has imported it. A plain dataclass is converted
without them, so that a message's bytes do not depend on the installed packages.
"""

from __future__ import annotations

import json
import marshal
import sys
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from importlib import import_module
from operator import is_
from pathlib import PurePath
from typing import Any
from uuid import UUID

from . import typed_json
from .validators import libraries_of

SCALARS = frozenset({str, bytes, int, float, bool, type(None)})
LEAVES = SCALARS | {date, datetime, time, Decimal, UUID}
COLLECTIONS = (list, tuple, set, frozenset, deque)
SECRET_MASK = "*" * 10


def is_plain(value: Any) -> bool:
    """Check quickly that a value has no models. A false result is inconclusive."""
    kind = type(value)
    if kind in LEAVES or (kind is dict and LEAVES.issuperset(map(type, value.values()))):
        return True
    try:
        marshal.dumps(value)  # accepts only built-in types, and is much faster than a Python loop
    except ValueError:
        return False
    return True


@dataclass(slots=True)
class Converter:
    """Converts the models in a body for one of the built-in serializers."""

    is_json: bool

    def body(self, value: Any) -> Any:
        """Replace the models in a value. A value without models is returned unchanged."""
        kind = type(value)
        if kind in LEAVES:
            return value
        if isinstance(value, dict):
            items = self._changed(value.values())
            return dict(zip(map(self._key, value), items, strict=True)) if items else value
        if isinstance(value, list | tuple):
            return self._changed(value) or value
        if isinstance(value, str | bytes | int | float) or self._has_encoder(kind):
            return value
        if isinstance(value, COLLECTIONS):
            return self._changed(value) or value
        return self._model(value)

    def _changed(self, values: Any) -> list[Any] | None:
        before = list(values)
        after = [each if type(each) in LEAVES else self.body(each) for each in before]
        return None if all(map(is_, before, after, strict=True)) else after

    def _has_encoder(self, kind: type) -> bool:
        return self.is_json and typed_json.has_encoder(kind)

    def _model(self, value: Any) -> Any:
        kind: Any = type(value)
        if _is_pydantic(kind):
            return self._field(_with_input_names(value, _dump_pydantic(value)))
        if hasattr(kind, "__struct_fields__"):
            return import_module("msgspec").to_builtins(
                value, str_keys=True,
                builtin_types=() if self.is_json else (bytes,),
                enc_hook=typed_json.to_serializable if self.is_json else None,
            )  # fmt: skip
        if is_dataclass(kind):
            return {each.name: self._field(getattr(value, each.name)) for each in fields(value)}
        return value

    def _field(self, value: Any) -> Any:
        """Convert a model's field to the form that both libraries accept for its type."""
        if type(value) in SCALARS:
            return value
        if (scalar := _as_scalar(value)) is not None:
            return scalar
        if self._has_encoder(type(value)):
            return value
        if isinstance(value, Enum):
            return self._field(value.value)
        if isinstance(value, Mapping):
            return {self._key(key): self._field(item) for key, item in value.items()}
        if isinstance(value, COLLECTIONS):
            return [self._field(item) for item in value]
        plain = self._model(value)
        if plain is value and (core := sys.modules.get("pydantic_core")):  # a URL, for example
            plain = _unless_masked(value, core.to_jsonable_python(value))
        return plain

    def _key(self, key: Any) -> str:
        plain = self._field(key)
        return plain if isinstance(plain, str) else json.dumps(plain)


def _as_scalar(value: Any) -> str | bytes | None:
    match value:
        case date() | time():
            return value.isoformat()
        case UUID() | Decimal() | PurePath():
            return str(value)
        case timedelta():
            sign, length = "-" if value.days < 0 else "", abs(value)
            return f"{sign}P{length.days}DT{length.seconds}.{length.microseconds:06}S"
        case bytearray() | memoryview():
            return bytes(value)
    return None


@lru_cache(256)
def _is_pydantic(kind: Any) -> bool:
    """Return whether a class is a Pydantic model, or a dataclass that may have Pydantic aliases."""
    if is_dataclass(kind):
        return libraries_of(kind) == {"pydantic"}
    return hasattr(kind, "__pydantic_validator__")


@lru_cache(256)
def _adapter(kind: Any) -> Any:
    return import_module("pydantic").TypeAdapter(kind)


def _dump_pydantic(value: Any) -> Any:
    dump = _adapter(value.__class__).dump_python
    try:
        return dump(value, mode="json", by_alias=True, round_trip=True)
    except ValueError:  # binary data or a registered type, which our serializers support
        return dump(value, by_alias=True, round_trip=True)


def _with_input_names(value: Any, dumped: Any) -> Any:
    """Rename the fields in the dump of a Pydantic model to the names that it validates.

    A field whose two aliases differ would otherwise silently arrive with its default value.
    """
    if type(value) in SCALARS:
        return dumped
    if getattr(type(value), "__pydantic_root_model__", False):
        return _with_input_names(value.root, dumped)
    if isinstance(dumped, dict) and not isinstance(value, Mapping):
        names, renamed = _field_names(value.__class__), {}
        for key, item in dumped.items():
            attribute, name = names.get(key) or (str(key), key)
            renamed[name] = _with_input_names(getattr(value, attribute, None), item)
        return renamed
    if isinstance(dumped, dict) and len(value) == len(dumped):
        items = map(_with_input_names, value.values(), dumped.values(), strict=True)
        return dict(zip(dumped, items, strict=True))
    if isinstance(dumped, COLLECTIONS) and isinstance(value, COLLECTIONS):
        if len(value) != len(dumped):
            return dumped
        return list(map(_with_input_names, value, dumped, strict=True))
    return _unless_masked(value, dumped)


@lru_cache(256)
def _field_names(kind: Any) -> dict[str, tuple[str, str]]:
    """Map the output name of each Pydantic field to its attribute and its input name."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    declared = getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})
    names = {}
    for attribute, field in declared.items():
        alias = (config.get("validate_by_alias", True) and field.validation_alias) or attribute
        accepted = [each for each in getattr(alias, "choices", [alias]) if isinstance(each, str)]
        if config.get("populate_by_name") or config.get("validate_by_name"):
            accepted.append(attribute)
        if not accepted:
            raise TypeError(f"field {attribute!r} has only an AliasPath: set validate_by_name")
        output = field.serialization_alias or attribute
        names[output] = attribute, output if output in accepted else accepted[0]
    return names


def _unless_masked(value: Any, dumped: Any) -> Any:
    if hasattr(value, "get_secret_value") and dumped == SECRET_MASK:
        raise TypeError(
            f"a {type(value).__name__} would arrive as asterisks: exclude the field, or reveal it "
            "with a field_serializer"
        )
    return dumped
