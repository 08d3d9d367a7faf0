"""Checkpoint files, each of which stores the broker's state at one log position.

A checkpoint consists of a header, the records, and a final record that contains the record count. A
broker only uses a checkpoint that is completely intact.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass

from ...errors import LogCorrupt
from ..segments import record
from ..segments.filesystem import CHUNK_SIZE, TEMP_SUFFIX, FileSystem
from ..segments.segment import is_numbered, pack_header, unpack_header
from .journal_records import JournalRecord
from .kinds import END

MAGIC = b"\x89MBCKP\r\n"
VERSION = 5
_FIELDS = struct.Struct("<8sHQ16s")
_COUNT = struct.Struct("<Q")
HEADER_SIZE = _FIELDS.size + 4  # Including the checksum.
SUFFIX = ".checkpoint"
SYNC_SIZE = 4 << 20
"""Bytes after which a checkpoint is synced, so that no commit waits for a longer fsync."""


def checkpoint_name(position: int) -> str:
    """Return the file name of the checkpoint at a position. The names sort by position."""
    return f"{position:020d}{SUFFIX}"


def is_checkpoint(name: str) -> bool:
    """Return whether `name` is the file name of a checkpoint."""
    return is_numbered(name, SUFFIX)


def find(files: FileSystem) -> list[str]:
    """Return the file names of all checkpoints, newest first. Raises `OSError` if listing fails."""
    return sorted(filter(is_checkpoint, files.list()), reverse=True)


@dataclass(slots=True)
class Checkpoint:
    """A checkpoint file that has been read into memory."""

    name: str
    position: int
    """The log position from which records must be replayed on top of this checkpoint."""
    identity: bytes
    data: bytes
    """The contents of the whole file."""

    def records(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield the offset, kind and payload of each record. Raises `LogCorrupt` at a
        corrupt one.
        """
        at = HEADER_SIZE
        for count, (offset, kind, payload) in enumerate(record.scan(self.data, at)):
            at = offset + record.HEADER_SIZE + len(payload)
            if kind != END:
                yield offset, kind, payload
            elif payload == _COUNT.pack(count) and at == len(self.data):
                return
            else:
                reason = "the checkpoint has no valid end record"
                raise LogCorrupt(reason, self.name, offset)
        raise LogCorrupt("the record is corrupt", self.name, at)


def read(files: FileSystem, name: str) -> Checkpoint:
    """Read a checkpoint file and validate its header.

    Raises:
        LogCorrupt: The header is corrupt.
        LogVersionUnknown: The checkpoint has a newer format.
        OSError: The file cannot be read.
    """
    with closing(files.open(name)) as file:
        data = file.read(0, files.list()[name])
    values = unpack_header(_FIELDS, MAGIC, VERSION, data, name)
    if values is None or checkpoint_name(values[0]) != name:
        raise LogCorrupt("the checkpoint header is corrupt", name, 0)
    position, identity = values
    return Checkpoint(name, position, identity, data)


def write(
    files: FileSystem, position: int, identity: bytes, records: Iterable[JournalRecord]
) -> int:
    """Write a checkpoint atomically and return its size in bytes. Raises `OSError` on failure."""
    name = checkpoint_name(position)
    try:
        with closing(files.create(name + TEMP_SUFFIX)) as file:
            size = synced = 0
            for piece in encode_chunks(position, identity, records):
                file.write(size, piece)
                size += len(piece)
                if size - synced >= SYNC_SIZE:
                    file.sync()
                    synced = size
            file.sync()
        files.rename(name + TEMP_SUFFIX, name)
    except BaseException:
        with suppress(OSError):
            files.delete(name + TEMP_SUFFIX)  # On a full disk, it would use up the remaining space.
        raise
    return size


def encode_chunks(
    position: int, identity: bytes, records: Iterable[JournalRecord]
) -> Iterator[bytes]:
    """Yield the content of a checkpoint file, in parts of about `CHUNK_SIZE` bytes."""
    parts = [pack_header(_FIELDS, MAGIC, VERSION, position, identity)]
    size = count = 0
    for kind, payload in records:
        parts.append(record.encode(kind, payload))
        size += len(payload)
        count += 1
        if size >= CHUNK_SIZE:
            yield b"".join(parts)
            parts, size = [], 0
    parts.append(record.encode(END, _COUNT.pack(count)))
    yield b"".join(parts)
