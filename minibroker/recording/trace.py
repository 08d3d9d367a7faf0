"""A trace: events as lines, written as they come, and read again. See docs/record-and-replay.md.

A line says all of an event but what it would say twice: deliveries and returns refer to what was
published by exchange, routing key, size and message id. A file that was not written to its end, by
a kill or a full disk, is read up to there.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import MISSING, Field, dataclass, fields, replace
from datetime import datetime
from functools import partial
from io import FileIO
from pathlib import Path
from typing import Any, Self

from ..wire.as_json import (
    Json,
    bytes_from_json,
    bytes_to_json,
    properties_from_json,
    properties_to_json,
    table_from_json,
    table_to_json,
)
from .events import KINDS, Delivered, Event, Published, Returned

FORMAT = "minibroker-trace"
VERSION = 1
REDACTED = "<redacted>"
"""What stands in the place of a header that must not be in a trace."""
NAMES = {kind: name for name, kind in KINDS.items()}
TYPES: dict[str, tuple[type, ...]] = {
    "int": (int,),
    "float": (int, float),
    "str": (str,),
    "bool": (bool,),
}
"""What JSON has for the annotations of plain fields."""
_dumps = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(slots=True)
class Header:
    """The first line of a trace."""

    upstream: str = ""
    """Where the broker is, without a user."""
    created: str = ""
    """When the recording began, as ISO 8601."""
    version: int = VERSION

    def line(self) -> bytes:
        """As it is written."""
        return _line({"format": FORMAT, "version": self.version, "created": self.created,
                      "upstream": self.upstream})  # fmt: skip

    @classmethod
    def parse(cls, line: bytes) -> Header:
        """As it is read. Raises ValueError that says what it is instead."""
        try:
            found = json.loads(line)
        except (ValueError, RecursionError):
            found = None
        if not isinstance(found, dict) or found.get("format") != FORMAT:
            raise ValueError(f"it does not begin with format {FORMAT!r} in UTF-8: it is no trace")
        version = found.get("version")
        if version != VERSION:
            raise ValueError(
                f"it is of version {version!r} and this reads version {VERSION}: a newer "
                "MiniBroker reads it"
            )
        return cls(str(found.get("upstream", "")), str(found.get("created", "")), VERSION)

    @classmethod
    def of_now(cls, upstream: str, now: datetime) -> Header:
        """That of a recording that begins now."""
        return cls(upstream, now.isoformat(timespec="seconds"))


def _line(found: dict[str, Json]) -> bytes:
    return _dumps(found).encode() + b"\n"


# -- to lines


def line_of(event: Event, *, bodies: bool = True) -> bytes:
    """One line with its end; without bodies there is only their size."""
    found: dict[str, Json] = {"at": round(event.at, 3), "event": NAMES[type(event)]}
    for each in fields(event):
        if each.name == "arguments":
            found[each.name] = table_to_json(getattr(event, each.name))
        elif each.name not in {"at", "properties", "body"}:
            found[each.name] = getattr(event, each.name)
    if isinstance(event, Published):
        found["properties"] = properties_to_json(event.properties)
        if bodies and event.body is not None:
            found |= _body(event.body, event.properties.content_type)
    return _line(found)


def _body(body: bytes, content_type: str | None) -> dict[str, Json]:
    kind = (content_type or "").partition(";")[0].strip().lower()
    if kind.startswith("text/") or kind == "application/json" or kind.endswith("+json"):
        with suppress(UnicodeDecodeError):
            return {"body": body.decode()}
    return {"body64": bytes_to_json(body)}


def redacted(event: Event, names: frozenset[str]) -> Event:
    """The event without the values of these headers, in any table within them; in lower case."""
    if not isinstance(event, Published | Returned | Delivered) or event.properties is None:
        return event
    headers = event.properties.headers
    if not headers:
        return event
    properties = event.properties.replace(headers=_without(headers, names))
    return replace(event, properties=properties)


def _without(value: Any, names: frozenset[str]) -> Any:
    if isinstance(value, Mapping):
        return {
            name: REDACTED if name.lower() in names else _without(each, names)
            for name, each in value.items()
        }
    if isinstance(value, list):
        return [_without(each, names) for each in value]
    return value


# -- from lines


def event_of(line: bytes) -> Event:
    """The event of a line. Raises ValueError that says what is wrong with it.

    Keys that are not known are ignored.
    """
    found = json.loads(line)
    if not isinstance(found, dict):
        raise ValueError(f"{found!r} is no event")
    name = found.get("event")
    kind = KINDS.get(name) if isinstance(name, str) else None
    if kind is None:
        raise ValueError(f"there is no event {name!r}")
    try:
        return kind(**{each.name: _field(kind, each, found) for each in fields(kind)})
    except TypeError as error:
        raise ValueError(str(error)) from None


def _field(kind: type[Event], field: Field[Any], found: dict[str, Json]) -> Any:
    name = field.name
    if name == "body":
        return _read_body(found)
    if name == "properties" and kind is not Published:
        return None
    if name not in found:
        if field.default is not MISSING:
            return field.default
        raise ValueError(f"the event {found['event']!r} has no {name!r}")
    value = found[name]
    if name == "arguments":
        return table_from_json(value)
    if name == "properties":
        return properties_from_json(value)
    types = TYPES.get(str(field.type), (str,))
    if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):
        raise ValueError(f"{name!r} is {value!r}")
    return value


def _read_body(found: dict[str, Json]) -> bytes | None:
    if "body64" in found:
        return bytes_from_json(found["body64"])
    body = found.get("body")
    if body is None:
        return None
    if not isinstance(body, str):
        raise ValueError(f"'body' is {body!r}")
    return body.encode()


# -- files


class TraceError(ValueError):
    """A file is no trace, or is damaged. The text names it, the line, and what is wrong."""


class TraceWriter:
    """Writes events to a file. Belongs to one thread at a time; `with` closes it."""

    def __init__(
        self, path: str | os.PathLike[str], header: Header, *, overwrite: bool = False,
        bodies: bool = True, redact: Iterable[str] = (),
    ) -> None:  # fmt: skip
        """Create the file, for its owner alone, with its first line.

        Without `bodies` only their sizes are written. `redact` are names of headers, in any case,
        whose values are not. Raises FileExistsError unless `overwrite`, and OSError.
        """
        self.path = Path(path)
        self._bodies = bodies
        self._redact = frozenset(name.lower() for name in redact)
        self._lines = [header.line()]
        for_owner = partial(os.open, mode=0o600)
        self._file = FileIO(os.fspath(path), "w" if overwrite else "x", opener=for_owner)
        self.flush()

    def write(self, event: Event) -> None:
        """Take an event; `flush` writes it."""
        if self._redact:
            event = redacted(event, self._redact)
        self._lines.append(line_of(event, bodies=self._bodies))

    def flush(self) -> None:
        """Hand what was taken to the operating system, in one piece.

        Raises OSError: the file then ends in the middle of a line, or before it, and is closed.
        """
        if not self._lines:
            return
        data = memoryview(b"".join(self._lines))
        self._lines.clear()
        try:
            while data:
                data = data[self._file.write(data) :]
        except OSError:
            self._file.close()
            raise

    def close(self) -> None:
        """Write the rest. Twice does nothing. Raises OSError."""
        if not self._file.closed:
            self.flush()
            self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Trace:
    """A trace in a file. Each iteration reads it anew, line by line."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Reads the first line. Raises TraceError and OSError."""
        self.path = Path(path)
        self.torn: int | None = None
        """After an iteration: the number of the last line, if it was not written whole."""
        with self.path.open("rb") as file:
            if not file.seekable():
                raise TraceError(f"{self.path} is a pipe: a trace is read twice, so save it first")
            first = file.readline()
        if not first.endswith(b"\n"):
            raise TraceError(
                f"{self.path} has no whole line: nothing was recorded, or it is no trace"
            )
        try:
            self.header = Header.parse(first)
        except ValueError as error:
            raise TraceError(f"{self.path}: {error}") from None

    def __iter__(self) -> Iterator[Event]:
        """The events in order. Raises TraceError at a line that is damaged."""
        self.torn = None
        with self.path.open("rb") as file:
            file.readline()
            for number, line in enumerate(file, 2):
                if line.isspace():
                    continue
                try:
                    event = event_of(line)
                except (ValueError, RecursionError) as error:
                    if not line.endswith(b"\n"):
                        self.torn = number
                        return
                    raise TraceError(f"{self.path}, line {number}: {error}") from None
                yield event


def read_trace(path: str | os.PathLike[str]) -> Trace:
    """The events of a trace, which are read as they are asked for.

    Raises OSError for a file that cannot be read, and TraceError for one that is no trace; a
    damaged line is a TraceError when its turn comes. A last line that was not written whole is left
    out, and `torn` says so.
    """
    return Trace(path)
