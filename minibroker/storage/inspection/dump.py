"""Read-only dump of a log's records as JSON-compatible values."""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from typing import Any

from ...model.exchanges.schedule import DelayedPage
from ...model.queues.paged import Page
from ...wire.amqp import decode_table
from ...wire.as_json import to_readable_json
from ...wire.properties import FIELDS
from ..journal import checkpoint, journal_records, kinds
from ..journal.messages import DECODE_ERRORS, decode, store_refs
from ..segments.filesystem import FileSystem
from ..segments.segment import position_of
from .scanner import CorruptRange, LogScanner, Record, checkpoint_items

BODY_BYTES = 64
"""The default number of body bytes to include for each message."""
Fields = dict[str, Any]

KIND_NAMES = {
    number: name.lower() for name, number in vars(kinds).items() if isinstance(number, int)
}

TABLE_FIELDS = {"arguments", "definition"}
ROW_FIELDS = ("old_seq", "seq", "position", "share", "deliveries", "acquired", "due", "to_the_tail")


def dump(
    files: FileSystem, *, everything: bool = False, body_bytes: int = BODY_BYTES
) -> Iterator[Fields]:
    """Yield the records of the newest checkpoint, followed by the log records after it.

    Corrupt data is skipped, and an item that describes the skipped bytes is yielded in its place.

    Args:
        files: The data directory.
        everything: Include all checkpoints and the whole log.
        body_bytes: The number of body bytes to include for each message.

    Raises:
        LogVersionUnknown: The log has a newer format.
        OSError: A file cannot be read.
    """
    names = checkpoint.find(files)
    since = position_of(names[0]) if names else 0
    for name in reversed(names) if everything else names[:1]:
        for item in checkpoint_items(files, name):
            yield (
                _skipped_fields(item)
                if isinstance(item, CorruptRange)
                else _record_fields(item, body_bytes)
            )
    scanner = LogScanner(files, since)
    for problem in scanner.problems:
        yield {"file": problem.file, "offset": problem.offset, "damaged": problem.reason}
    start = 0 if everything else since
    for item in scanner.items(start):
        if isinstance(item, CorruptRange):
            yield _skipped_fields(item)
        elif item.position >= start:
            yield _record_fields(item, body_bytes)


def _skipped_fields(hole: CorruptRange) -> Fields:
    return {
        "file": hole.file,
        "offset": hole.start,
        "damaged": hole.reason,
        "skipped": hole.end - hole.start,
    }


def _record_fields(item: Record, body_bytes: int) -> Fields:
    found: Fields = {"file": item.file, "offset": item.offset}
    if item.position:
        found["position"] = item.position
    found["kind"] = KIND_NAMES.get(item.kind, item.kind)
    try:
        found.update(_payload_fields(item, body_bytes))
    except DECODE_ERRORS as error:
        found["damaged"] = f"the record is invalid: {error}"
        found["payload"] = item.payload[:body_bytes]
    return {key: to_readable_json(value, convert_time=str) for key, value in found.items()}


def _payload_fields(item: Record, body_bytes: int) -> Fields:
    if item.kind == kinds.MESSAGE:
        return _message_fields(item, body_bytes)
    values = journal_records.decode_values(item.kind, item.payload)
    found: Fields = {
        name: value.tolist() if isinstance(value, array) else value
        for name, value in zip(kinds.FIELDS[item.kind].split(), values, strict=True)
    }
    for name in TABLE_FIELDS & found.keys():
        found[name] = decode_table(found[name])[0]
    if "rows" in found:
        found["rows"] = [dict(zip(ROW_FIELDS, row, strict=True)) for row in found["rows"]]
    if "pages" in found:
        found["pages"] = [_page_fields(page) for page in found["pages"]]
    return found


def _message_fields(item: Record, body_bytes: int) -> Fields:
    refs = store_refs(item.payload)
    message = decode(item.payload, item.position)[0]
    properties = message.properties
    return {
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "properties": {
            name: value for name in FIELDS if (value := getattr(properties, name)) is not None
        },
        "places": [
            {"place": number, "seq": seq, "time": time or None} for _, number, seq, time in refs
        ],
        "deaths": [
            {"queue": death.queue, "reason": death.reason, "count": death.count}
            for death in message.deaths
        ],
        "body": message.body[:body_bytes],
        "size": len(message.body),
    }


def _page_fields(page: Page | DelayedPage) -> Fields:
    if isinstance(page, DelayedPage):
        columns = {"seqs": page.seqs, "positions": page.positions, "dues": page.dues}
        return {name: each.tolist() for name, each in columns.items()} | {
            "weight": page.stored_size
        }
    seqs = page.seqs
    return {
        "seqs": [seqs.start, seqs.stop - 1] if isinstance(seqs, range) else list(seqs),
        "positions": page.positions.tolist(),
        "weight": page.stored_size,
    }
