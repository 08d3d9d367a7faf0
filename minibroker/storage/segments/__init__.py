"""An append-only log of bytes in the files of one directory.

`filesystem` has the five methods that everything goes through, `record`, `frame` and `segment`
the formats, `log` writing and reading, `recovery` opening, `reclaim` giving space back, `space` how
large files are and what is kept free, `lock` the one owner, `windows` files that cannot be renamed
while they are open. The format is specified in docs/log-format.md.
"""

from __future__ import annotations

from .filesystem import TEMPORARY, DiskFileSystem, File, FileSystem, copy_file, sync_directory
from .lock import DirectoryLock
from .log import FRAME_END, FRAME_HEADER, SEGMENT_SIZE, Log
from .reclaim import Rewrite, worth_rewriting
from .recovery import Recovery
from .segment import Segment
from .space import Reserve, Sizes, room_of
from .windows import on_disk

__all__ = [
    "FRAME_END",
    "FRAME_HEADER",
    "SEGMENT_SIZE",
    "TEMPORARY",
    "DirectoryLock",
    "DiskFileSystem",
    "File",
    "FileSystem",
    "Log",
    "Recovery",
    "Reserve",
    "Rewrite",
    "Segment",
    "Sizes",
    "copy_file",
    "on_disk",
    "room_of",
    "sync_directory",
    "worth_rewriting",
]
