"""Consistent copies of a data directory.

A snapshot is a sequence of chunks, so the process that reads it need not be the one that writes it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, closing
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path

from ...common.userfiles import absolute_path
from ...errors import LogError
from ..segments.filesystem import CHUNK_SIZE, File, FileSystem, sync_directory
from ..segments.log import Log
from ..segments.ownership import adopt_folder
from ..segments.segment import is_segment
from ..segments.windows import disk_file_system
from .checkpoint import checkpoint_name, is_checkpoint
from .opening import open_storage

type Chunk = tuple[str, bytes]
"""A file name, and the next part of that file."""
type Chunks = Generator[Chunk]


def open_segments(log: Log, end: int, cleanup: ExitStack) -> Iterator[Chunk]:
    """Open the segments now, and return their content up to position `end`.

    An open file stays readable even if compaction deletes or rewrites it.
    """
    sizes = {
        each.name: each.size if each.index is not None else each.dense_offset(min(each.end, end))
        for each in log.segments
        if each.base <= end
    }
    return _open_files(log.files, sizes, cleanup)


def open_closed_log(files: FileSystem, cleanup: ExitStack) -> Iterator[Chunk]:
    """Open the files of a locked directory now, and return their content. Nothing is changed."""
    storage = open_storage(files, bytes(16), writable=False)
    size = storage.checkpoint_size
    checkpoint = {checkpoint_name(storage.checkpoint): size} if size else {}
    segments = open_segments(storage.log, storage.log.end, cleanup)
    return chain(segments, _open_files(files, checkpoint, cleanup))


def _open_files(files: FileSystem, sizes: dict[str, int], cleanup: ExitStack) -> Iterator[Chunk]:
    opened: dict[str, File] = {
        name: cleanup.enter_context(closing(files.open(name))) for name in sizes
    }
    return (
        (name, file.read(offset, min(CHUNK_SIZE, sizes[name] - offset)))
        for name, file in opened.items()
        for offset in range(0, sizes[name], CHUNK_SIZE)
    )


def write_snapshot(
    path: str | bytes | os.PathLike[str],
    chunks: Iterable[Chunk],
    *,
    owned_like: Path | None = None,
    verify: Callable[[FileSystem], None] = lambda _: None,
) -> None:
    """Write a snapshot into an empty or new directory, which appears once it is complete.

    Args:
        path: The target directory.
        chunks: The content.
        owned_like: The directory whose ownership a new target gets.
        verify: Called with the complete copy. An exception discards the copy.

    Raises:
        FileExistsError: The target directory is not empty.
        OSError: The copy failed.
    """
    from shutil import rmtree  # noqa: PLC0415 -- slow to import
    from tempfile import mkdtemp  # noqa: PLC0415 -- slow to import

    target = absolute_path(path).resolve()  # Do not replace a symlink.
    if target.exists() and any(target.iterdir()):
        raise FileExistsError(f"cannot write a snapshot to {target}: the directory is not empty")
    target.parent.mkdir(parents=True, exist_ok=True)
    staging = Path(mkdtemp(prefix=f"{target.name}.", suffix=".tmp", dir=target.parent))
    try:
        if model := target if target.exists() else owned_like:
            adopt_folder(staging, model)
        files = disk_file_system(staging)
        _write_files(files, chunks)
        verify(files)
        try:
            staging.replace(target)
        except PermissionError:  # Windows cannot replace a directory, even an empty one.
            if not target.exists():
                raise
            target.rmdir()
            staging.replace(target)
        sync_directory(target.parent)
    except BaseException:
        rmtree(staging, ignore_errors=True)
        raise


def _write_files(files: FileSystem, chunks: Iterable[Chunk]) -> None:
    for name, parts in groupby(chunks, itemgetter(0)):
        if not (is_segment(name) or is_checkpoint(name)):  # Another process has chosen the name.
            raise LogError(f"the snapshot contains an unexpected file: {name!r}")
        with closing(files.create(name)) as file:
            size = 0
            for _, data in parts:
                file.write(size, data)
                size += len(data)
            file.sync()
