"""Validates deserialized bodies with msgspec or Pydantic, which are imported on first use."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import partial
from importlib import import_module
from typing import Any, get_args, get_origin, get_type_hints

from minibroker.common.signals import reraise_interrupt

from . import typed_json
from .validation_errors import describe_msgspec, describe_pydantic

type Validator = Callable[[Any], Any]
"""Converts a deserialized body to a type. Raises `ValueError` if the body is invalid. Its text
omits the body's values, unlike Pydantic's error, which is its cause.
"""
LIBRARY_OF_PACKAGE = {
    "msgspec": "msgspec",
    "pydantic": "pydantic",
    "pydantic_core": "pydantic",
    "annotated_types": "pydantic",
}


def validator_for(body_type: Any) -> Validator:
    """Build a validator with the library that a type uses, or else the first that supports it.

    Raises:
        ImportError: Neither library is installed.
        TypeError: No installed library supports the type.
    """
    if isinstance(body_type, str):
        raise TypeError(f"expected a type, got the string {body_type!r}")
    used = libraries_of(body_type)
    if len(used) > 1:  # each library would ignore the constraints of the other
        raise TypeError(f"cannot validate {body_type!r}: it mixes msgspec and Pydantic")
    builders: dict[str, Callable[[], Validator]] = {
        "msgspec": partial(_msgspec_validator, body_type),
        # Strict, like msgspec, so that installing msgspec does not make bodies invalid.
        "pydantic": partial(PydanticValidator, body_type, strict=None if used else True),
    }
    reasons = []
    for library in used or builders:
        try:
            return builders[library]()
        except ImportError:
            continue
        except (TypeError, AttributeError, NameError, RuntimeError) as error:
            reasons.append(f"{library}: {error}")
    if reasons:
        raise TypeError(f"cannot validate {body_type!r} ({'; '.join(reasons)})")
    raise ImportError(
        f"validating {body_type!r} requires msgspec or Pydantic 2: "
        f"pip install --upgrade {next(iter(used or builders))}"
    )


def libraries_of(body_type: Any) -> set[str]:
    """Return the libraries whose classes or constraints appear anywhere in a type."""
    return {library for part in _parts_of(body_type) if (library := _library_of(part))}


def _parts_of(body_type: Any) -> list[Any]:
    """List a type and all the types and constraints in it."""
    found: dict[int, Any] = {}
    pending = [body_type]
    while pending:
        part = pending.pop()
        if id(part) not in found:
            found[id(part)] = part
            pending += _children_of(part)
    return list(found.values())


def _children_of(part: Any) -> list[Any]:
    if (origin := get_origin(part)) is not None:
        return [origin, *get_args(part)]
    if not isinstance(part, type):  # a `type` statement or a `NewType`
        with suppress(NameError):  # the library reports it
            return [getattr(part, name, None) for name in ("__value__", "__supertype__")]
        return []
    if _library_of(part) == "pydantic" or not _has_fields(part):
        return []
    children = [each.default for each in fields(part)] if is_dataclass(part) else []
    with suppress(NameError):  # the library reports it
        children += get_type_hints(part, include_extras=True).values()
    return children


def _has_fields(kind: type) -> bool:
    return (
        is_dataclass(kind) or hasattr(kind, "__struct_fields__") or issubclass(kind, dict | tuple)
    )


def _library_of(part: Any) -> str | None:
    kind = part if isinstance(part, type) else type(part)
    if hasattr(kind, "__pydantic_config__") or hasattr(kind, "__pydantic_validator__"):
        return "pydantic"
    packages = (base.__module__.partition(".")[0] for base in kind.__mro__)
    return next(filter(None, map(LIBRARY_OF_PACKAGE.get, packages)), None)


def _msgspec_validator(body_type: Any) -> Validator:
    msgspec, inspect = import_module("msgspec"), import_module("msgspec.inspect")
    msgspec.json.Decoder(body_type)  # rejects an ambiguous union
    seen, pending = set(), [inspect.type_info(body_type)]
    while pending:
        node = pending.pop()
        if isinstance(node, inspect.CustomType):
            _check_custom_type(node.cls)
        elif isinstance(node, tuple):
            pending += node
        elif isinstance(node, inspect.Type | inspect.Field) and id(node) not in seen:
            seen.add(id(node))
            pending += msgspec.structs.astuple(node)

    def validate(value: Any) -> Any:
        try:
            return msgspec.convert(value, body_type, str_keys=True)
        except msgspec.ValidationError as error:
            reason = describe_msgspec(error, value)
        raise ValueError(reason)  # outside the `except` block, so that it has no context

    return validate


def _check_custom_type(kind: Any) -> None:
    """Reject a class that msgspec would only check with `isinstance`, and that no body contains."""
    if kind is not object and not (isinstance(kind, type) and typed_json.has_encoder(kind)):
        raise TypeError(f"{kind!r} is not supported: use a dataclass, or call register_type first")


class PydanticValidator:
    """Validates by Pydantic's rules for JSON, under which a strict model accepts a date string."""

    def __init__(self, body_type: Any, strict: bool | None) -> None:
        pydantic, self._core = import_module("pydantic"), import_module("pydantic_core")
        self._adapter, self._strict = pydantic.TypeAdapter(body_type), strict
        if not getattr(self._adapter, "pydantic_complete", True):
            self._adapter.rebuild()  # reports an undefined name now, and not for each message

    def __call__(self, value: Any) -> Any:
        """Return the validated value, or raise `ValueError`."""
        try:
            text = json.dumps(value)
        except TypeError:
            text = None
        try:
            if text is not None:  # in Python mode, a strict model would reject date strings
                return self._adapter.validate_json(text, strict=self._strict)
            return self._validate_objects(value)
        except self._core.ValidationError as error:
            raise ValueError(describe_pydantic(error.errors(), value)) from error

    def _validate_objects(self, value: Any) -> Any:
        """Validate binary data or objects from type markers, which JSON mode cannot receive."""
        with suppress(self._core.ValidationError):
            return self._adapter.validate_python(value, strict=self._strict)
        # In Python mode, a strict model rejects even a list for a tuple.
        result = self._adapter.validate_python(value, strict=False)
        self._check_strictness(value)
        return result

    def _check_strictness(self, value: Any) -> None:
        """Raise the type errors in an approximation of the value as JSON."""
        try:
            text = self._core.to_json(value, bytes_mode="hex", serialize_unknown=True)
            self._adapter.validate_json(text, strict=self._strict)
        except self._core.ValidationError as error:
            if any(each["type"].endswith("_type") for each in error.errors()):
                raise
        except Exception:  # noqa: BLE001 -- the application's validators accepted the real value
            reraise_interrupt()
            return
