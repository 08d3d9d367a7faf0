"""The JSON serializer's encoding and decoding functions, for use outside messages."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from ..serialization.typed_json import object_hook, register_type, to_serializable

__all__ = ["JSONEncoder", "dumps", "loads", "object_hook", "register_type"]


class JSONEncoder(json.JSONEncoder):
    """A JSON encoder for dates, decimals, UUIDs, bytes and types added with `register_type`."""

    def default(self, o: Any) -> Any:
        """Convert `o` to a JSON-serializable value. Subclasses may override this for more types."""
        return to_serializable(o)


def dumps(
    s: Any,
    cls: type[json.JSONEncoder] = JSONEncoder,
    default_kwargs: Mapping[str, Any] | None = None,
    **kwargs: Any,
) -> str:
    """Serialize `s` to JSON. `kwargs` go to `json.dumps` and override `default_kwargs`."""
    return json.dumps(s, cls=cls, **{**(default_kwargs or {}), **kwargs})


def loads(
    s: str | bytes | bytearray | memoryview,
    decode_bytes: bool = True,  # noqa: ARG001 -- Kombu's signature; bytes are always decoded
    object_hook: Callable[[dict[str, Any]], Any] = object_hook,
) -> Any:
    """Deserialize JSON from a string, or from bytes in UTF-8, UTF-16 or UTF-32."""
    text = s if isinstance(s, str | bytes | bytearray) else bytes(s)
    return json.loads(text, object_hook=object_hook)
