"""A `FileSystem` for a log that lies in memory."""

from __future__ import annotations


class MemoryFile:
    """One file. Opening it again gives the same object."""

    def __init__(self) -> None:
        self.data = bytearray()

    def read(self, offset: int, size: int) -> bytes:
        """What is there."""
        return bytes(self.data[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        """Write all of it, also behind the end."""
        self.resize(max(offset, len(self.data)))
        self.data[offset : offset + len(data)] = data

    def resize(self, size: int) -> None:
        """Cut the file, or fill it up with zeros."""
        self.data[size:] = bytes(max(size - len(self.data), 0))

    def sync(self) -> None:
        """Nothing: there is no disk."""

    def close(self) -> None:
        """Nothing: the bytes stay."""


class MemoryFiles:
    """The files of one directory."""

    def __init__(self) -> None:
        self._files: dict[str, MemoryFile] = {}

    def list(self) -> dict[str, int]:
        """The files, with their sizes."""
        return {name: len(file.data) for name, file in self._files.items()}

    def open(self, name: str) -> MemoryFile:
        """A file that is there. Raises FileNotFoundError."""
        if name not in self._files:
            raise FileNotFoundError(name)
        return self._files[name]

    def create(self, name: str) -> MemoryFile:
        """An empty file, in place of one with this name."""
        file = self._files[name] = MemoryFile()
        return file

    def rename(self, old: str, new: str) -> None:
        """Give a file another name, in place of one with that name."""
        self._files[new] = self._files.pop(old)

    def delete(self, name: str) -> None:
        """Remove a file, if it is there."""
        self._files.pop(name, None)
