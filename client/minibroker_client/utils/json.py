"""json as the serializer of that name writes and reads it, for other uses than messages."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from ..serialization.typed_json import known_form, object_hook, register_type

__all__ = ["JSONEncoder", "dumps", "loads", "object_hook", "register_type"]


class JSONEncoder(json.JSONEncoder):
    """Python's encoder with dates, decimals, UUIDs, bytes and what `register_type` adds."""

    def default(self, o: Any) -> Any:
        """For `json`, and for subclasses that know more types."""
        return known_form(o)


def dumps(
    s: Any,
    cls: type[json.JSONEncoder] = JSONEncoder,
    default_kwargs: Mapping[str, Any] | None = None,
    **kwargs: Any,
) -> str:
    """The value as json text. `kwargs` are those of `json.dumps`, and win over `default_kwargs`."""
    return json.dumps(s, cls=cls, **{**(default_kwargs or {}), **kwargs})


def loads(
    s: str | bytes | bytearray | memoryview,
    decode_bytes: bool = True,  # noqa: ARG001 -- Kombu's: bytes are decoded in any case
    object_hook: Callable[[dict[str, Any]], Any] = object_hook,
) -> Any:
    """The value of a json text, which may be bytes in UTF-8, -16 or -32."""
    text = s if isinstance(s, str | bytes | bytearray) else bytes(s)
    return json.loads(text, object_hook=object_hook)
