"""Ownership of the files in a data directory that more than one user opens.

Files are private to their creator by default. Without these rules, one run as root, or by another
member of the directory's group, would leave files that the directory's owner cannot open.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

_SHARED_BY_GROUP = stat.S_ISGID | stat.S_IWGRP


def adopt_directory_owner(descriptor: int, directory: Path) -> None:
    """Make a newly created file or folder accessible to the users of its directory.

    If the process is root, the file gets the directory's owner and group. If the directory is
    setgid and group-writable, the group gets the same permissions as the file's owner. Nothing
    changes on Windows, or on a file system that rejects these changes.

    Args:
        descriptor: The open file or folder. Open it with `O_EXCL` or `no_follow_flag`, so that it
            cannot be the target of a symbolic link.
        directory: The directory whose owner and permissions apply.
    """
    if not hasattr(os, "geteuid"):
        return
    parent, file = directory.stat(), os.fstat(descriptor)
    is_folder = stat.S_ISDIR(file.st_mode)
    if file.st_nlink > 1 and not is_folder:
        return  # A hard link may lead to a file outside the directory.
    if parent.st_mode & _SHARED_BY_GROUP == _SHARED_BY_GROUP:
        mode = stat.S_IMODE(file.st_mode) | (file.st_mode & stat.S_IRWXU) >> 3
        with suppress(OSError):
            os.fchmod(descriptor, mode | stat.S_ISGID if is_folder else mode)
    if os.geteuid() == 0 and file.st_uid != parent.st_uid:
        with suppress(OSError):  # For example on FAT, or on NFS with `root_squash`.
            os.fchown(descriptor, parent.st_uid, parent.st_gid)


def adopt_folder(folder: Path, directory: Path) -> None:
    """Apply `adopt_directory_owner` to a newly created folder. Raises `OSError` for a link."""
    if not hasattr(os, "geteuid"):
        return
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        adopt_directory_owner(descriptor, directory)
    finally:
        os.close(descriptor)


def no_follow_flag(directory: Path) -> int:
    """Return `O_NOFOLLOW` if the process is root and other users may write the directory, else 0.

    Through a symbolic link, those users could make root overwrite a file or copy it for them.
    """
    if not hasattr(os, "geteuid") or os.geteuid() != 0:
        return 0
    found = directory.stat()
    return os.O_NOFOLLOW if found.st_uid or found.st_mode & (stat.S_IWGRP | stat.S_IWOTH) else 0
