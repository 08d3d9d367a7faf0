"""Serialization of message bodies: the serializer registry and the built-in serializers.

Names, signatures and wire formats match Kombu's, so the other side may be a Kombu program.

Unpickling runs code chosen by the sender. Pickle, and by convention YAML, is therefore rejected
unless it is listed in `accept` or `enable_insecure_serializers` was called. A body without a
content type is treated as plain data; the serializer is never guessed from the content.

Registering a serializer changes process-wide state, so do it at startup. Encoding and decoding are
thread-safe.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache
from importlib import import_module
from io import BytesIO, StringIO
from typing import Any

from minibroker.common.extras import install_command

from ..exceptions import SerializerNotInstalled
from . import typed_json
from .serializers import SerializerRegistry, type_for
from .typed_json import register_type

__all__ = [
    "SerializerRegistry",
    "disable_insecure_serializers",
    "dumps",
    "enable_insecure_serializers",
    "loads",
    "prepare_accept_content",
    "register",
    "register_json",
    "register_msgpack",
    "register_pickle",
    "register_type",
    "register_yaml",
    "registry",
    "unregister",
]


@cache
def _package(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError as exc:
        hint = install_command(name)
        raise SerializerNotInstalled(f"the package {name} is missing: {hint}") from exc


def __getattr__(name: str) -> Any:
    if name == "pickle":  # Kombu programs import it from this module.
        return _package(name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def _msgpack_encode(data: Any) -> bytes:
    packed: bytes = _package("msgpack").packb(data, use_bin_type=True)
    return packed


def _msgpack_decode(data: Any) -> Any:
    return _package("msgpack").unpackb(data, raw=False)


def _yaml_encode(data: Any) -> str:
    text: str = _package("yaml").safe_dump(data)
    return text


def _yaml_decode(data: Any) -> Any:
    # Given a file object, PyYAML does not quote the body in its errors, which are logged.
    return _package("yaml").safe_load(StringIO(data) if isinstance(data, str) else BytesIO(data))


def _pickle_encode(data: Any) -> bytes:
    pickled: bytes = _package("pickle").dumps(data)
    return pickled


def _pickle_decode(data: Any) -> Any:
    return _package("pickle").loads(data)


registry = SerializerRegistry("kombu.serializers")
"""The process-wide serializer registry, including serializers from Kombu plugin packages."""

dumps = registry.dumps
loads = registry.loads
register = registry.register
unregister = registry.unregister


def register_json() -> None:
    """Register the built-in `json` serializer, replacing any serializer with that name."""
    registry.register_text("json", typed_json.encode, typed_json.decode, "application/json")


def register_yaml() -> None:
    """Register the built-in `yaml` serializer, replacing any serializer with that name."""
    registry.register_text("yaml", _yaml_encode, _yaml_decode, "application/x-yaml")


def register_msgpack() -> None:
    """Register the built-in `msgpack` serializer, replacing any serializer with that name."""
    register("msgpack", _msgpack_encode, _msgpack_decode, "application/x-msgpack", "binary")


def register_pickle() -> None:
    """Register the built-in `pickle` serializer, replacing any serializer with that name."""
    register("pickle", _pickle_encode, _pickle_decode, "application/x-python-serialize", "binary")


register_json()
register_msgpack()
register_yaml()
register_pickle()
registry.disable("pickle")
registry.disable("yaml")


def plain_format(serializer: str | None) -> str | None:
    """Return "json", "msgpack" or "yaml" if a name (or the default) selects that built-in codec."""
    codec = registry._encoders.get(serializer or registry._default)
    built_in = ("json", typed_json.encode), ("msgpack", _msgpack_encode), ("yaml", _yaml_encode)
    return next((name for name, encoder in built_in if codec and codec.encoder is encoder), None)


def enable_insecure_serializers(choices: Iterable[str] | None = ("pickle", "yaml")) -> None:
    """Allow insecure formats to be decoded by consumers that have no `accept` list.

    Use this only if you trust every publisher that can reach the queues.

    Args:
        choices: The serializer names or content types to enable. `None` changes nothing.

    Raises:
        SerializerNotInstalled: A name is unknown.
    """
    for choice in choices or ():
        registry.enable(choice)


def disable_insecure_serializers(allowed: Iterable[str] | None = ("json",)) -> None:
    """Restrict the formats that are decoded by consumers that have no `accept` list.

    Plain bytes and text are always decoded. Publishing is not affected. The change also applies to
    consumers that are already running.

    Args:
        allowed: The serializer names or content types to allow. `None` allows none.

    Raises:
        SerializerNotInstalled: A name is unknown.
    """
    registry.disable_all_but(allowed or ())


def prepare_accept_content(
    content_types: Iterable[str] | None, name_to_type: Mapping[str, str] | None = None
) -> set[str] | None:
    """Convert an `accept` list to a set of content types.

    Args:
        content_types: Serializer names or content types.
        name_to_type: The mapping from names to content types. Defaults to the registry's.

    Returns:
        The set of content types, or `None` if `content_types` is `None`.

    Raises:
        SerializerNotInstalled: A name is unknown.
    """
    if content_types is None:
        return None
    names = (content_types,) if isinstance(content_types, str) else content_types
    if name_to_type is None:
        return {registry.type_of(name) for name in names}
    return {type_for(name, name_to_type) for name in names}
