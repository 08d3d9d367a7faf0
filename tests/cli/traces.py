"""Helpers that write trace files for tests."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.recording import Header, TraceWriter
from minibroker.recording.events import (
    Bound,
    Event,
    ExchangeDeclared,
    Origin,
    Published,
    QueueDeclared,
)
from minibroker.wire.properties import PLAIN, Properties

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["bound", "exchange", "published", "queue", "write"]


def origin(at: float = 0.0, vhost: str = "/") -> Origin:
    """Return the common fields of a trace event on channel 1 of connection 1."""
    return 1, 1, "client", at, vhost


def published(
    exchange: str, key: str, body: bytes | None = b"x", *, at: float = 0.0, vhost: str = "/",
    properties: Properties = PLAIN, mandatory: bool = False,
) -> Published:  # fmt: skip
    size = 3 if body is None else len(body)
    where = origin(at, vhost)
    return Published(*where, exchange, key, mandatory, 0, size, properties, body)


def queue(
    name: str, *, exclusive: bool = False, server_named: bool = False, vhost: str = "/",
    durable: bool = False,
) -> QueueDeclared:  # fmt: skip
    return QueueDeclared(
        *origin(vhost=vhost), name, durable, exclusive, False, {}, False, server_named
    )


def exchange(name: str, type: str = "topic", vhost: str = "/") -> ExchangeDeclared:
    return ExchangeDeclared(*origin(vhost=vhost), name, type, False, False, False, {}, False)


def bound(source: str, destination: str, key: str = "#", to_queue: bool = True) -> Bound:
    return Bound(*origin(), source, destination, to_queue, key, {})


def write(path: Path, *events: Event) -> Path:
    """Write the events to a trace file and return its path."""
    with TraceWriter(path, Header(), overwrite=True) as writer:
        for event in events:
            writer.write(event)
    return path
