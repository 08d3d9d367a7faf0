"""Recognizes Celery and Dramatiq messages, and summarizes their tasks.

Source: Celery's documentation, "Message Protocol" (versions 1 and 2); Dramatiq's `Message` class.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from ..common.unix_time import utc_datetime
from ..wire.fields import Table
from ..wire.properties import Properties
from .body_codec import MAX_DECODED, body_type, decode, decompress, json_text
from .to_json import Row

MAX_ARGUMENTS = 500
"""The length at which the text of a task's arguments is cut."""
MAX_NAME = 255
MAX_CELERY_BODY = 1 << 16
"""The body size above which Celery's `argsrepr` and `kwargsrepr` headers are shown instead."""
BODY_MARKERS = (b"actor_name", b"task")
"""Dramatiq and Celery's protocol 1 have one of these keys near the start of the body."""
MARKER_RANGE = 1024


def task_of(properties: Properties, body: bytes) -> Row | None:
    """Return the name, arguments, retries and ETA of a task message, or `None` for other messages.

    `args` and `kwargs` are texts for display.
    """
    headers = properties.headers or {}
    if isinstance(headers.get("task"), str) and "id" in headers:
        return _celery_2(headers, parsed_body(properties, body, MAX_CELERY_BODY))
    start = decompress(body_type(properties), body, MARKER_RANGE).data
    if not any(marker in start for marker in BODY_MARKERS):
        return None
    found = parsed_body(properties, body, MAX_DECODED)
    if not isinstance(found, dict):
        return None
    if isinstance(found.get("actor_name"), str) and isinstance(found.get("options"), dict):
        return _dramatiq(found)
    if isinstance(found.get("task"), str) and {"id", "args", "kwargs"} <= found.keys():
        return _celery(found, arguments_text(found["args"]), arguments_text(found["kwargs"]))
    return None


def parsed_body(properties: Properties, body: bytes, limit: int) -> Any:
    """Return the value of a JSON or MessagePack body of at most `limit` bytes, or else `None`."""
    found = decode(body_type(properties), body, limit)
    if found.text is not None and not found.truncated:
        with suppress(ValueError, RecursionError):
            return json.loads(found.text)
    return None


def _celery_2(headers: Table, body: Any) -> Row:
    # The worker runs the arguments in the body, which an edit may have changed.
    if isinstance(body, list) and len(body) >= 2:
        return _celery(headers, arguments_text(body[0]), arguments_text(body[1]))
    if isinstance(body, dict) and "args" in body:  # the body of protocol 1, which Celery accepts
        return _celery(
            headers, arguments_text(body["args"]), arguments_text(body.get("kwargs", {}))
        )
    args, kwargs = (_text(headers.get(name), MAX_ARGUMENTS) for name in ("argsrepr", "kwargsrepr"))
    return _celery(headers, args or "", kwargs or "")


def _celery(fields: Mapping[str, Any], args: str, kwargs: str) -> Row:
    return {
        "framework": "celery",
        "name": _text(fields["task"], MAX_NAME),
        "id": _text(fields["id"], MAX_NAME),
        "args": args,
        "kwargs": kwargs,
        "retries": _count(fields.get("retries")),
        "eta": _iso_time(fields.get("eta")),
    }


def _dramatiq(fields: Mapping[str, Any]) -> Row:
    options = fields["options"]
    return {
        "framework": "dramatiq",
        "name": _text(fields["actor_name"], MAX_NAME),
        "id": _text(fields.get("message_id"), MAX_NAME),
        "args": arguments_text(fields.get("args", [])),
        "kwargs": arguments_text(fields.get("kwargs", {})),
        "retries": _count(options.get("retries")),
        "eta": _time_of_milliseconds(options.get("eta")),
    }


def arguments_text(value: object) -> str:
    """Return the start of some arguments as JSON."""
    try:
        return shortened(json_text(value), MAX_ARGUMENTS)
    except RecursionError:
        return "…"


def _text(value: object, limit: int) -> str | None:
    return shortened(value, limit) if isinstance(value, str) else None


def shortened(text: str, limit: int) -> str:
    """Cut a text to at most `limit` characters, the last of which is then an ellipsis."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def _count(value: object) -> int:
    return int(value) if isinstance(value, int) and 0 <= value < 1 << 63 else 0


def _iso_time(value: object) -> str | None:
    """Normalize an ISO 8601 time. Celery's protocol specifies UTC for one without a time zone."""
    if isinstance(value, str):
        with suppress(ValueError):
            time = datetime.fromisoformat(value)
            return time.replace(tzinfo=time.tzinfo or UTC).isoformat()
    return None


def _time_of_milliseconds(value: object) -> str | None:
    if isinstance(value, int | float):
        with suppress(ValueError, OverflowError):
            return utc_datetime(value / 1000).isoformat()
    return None
