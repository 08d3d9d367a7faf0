"""The Windows counterparts of a process group and of `/proc/net/tcp`. Import it only on Windows."""

from __future__ import annotations

import ctypes
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

assert sys.platform == "win32"

START_FLAGS = 0x4 | subprocess.CREATE_NEW_PROCESS_GROUP
"""A process starts suspended, so that it has no children before it is in its job."""
MAX_PROCESSES = 4096
_PROCESS_ID_LIST, _EXTENDED_LIMITS, _KILL_ON_CLOSE = 3, 9, 0x2000
_TABLE_WITH_OWNERS, _INSUFFICIENT_BUFFER, _LISTENING = 5, 122, 2
_ROWS = {
    socket.AF_INET: (struct.Struct("<I4xH2x4xH2xI"), (0, 1, 2, 3)),
    socket.AF_INET6: (struct.Struct("<20xH2x20xH2xII"), (2, 0, 1, 3)),
}
"""The layout of a row, and the positions of its state, local port, remote port and process."""
_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateJobObjectW.restype = ctypes.c_void_p


def _check(result: int | None) -> int:
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


class Job:
    """A job object with a suspended process, which it resumes. Raises `OSError`.

    Windows ends the job's processes when this process exits.
    """

    _handle = ctypes.c_void_p()
    """Remains null if the job cannot be created."""

    def __init__(self, process: Any) -> None:
        self._handle = ctypes.c_void_p(_check(_kernel.CreateJobObjectW(None, None)))
        limits = ctypes.create_string_buffer(144 if sys.maxsize > 1 << 32 else 112)
        struct.pack_into("<I", limits, 16, _KILL_ON_CLOSE)
        _check(_kernel.SetInformationJobObject(self._handle, _EXTENDED_LIMITS, limits, len(limits)))
        handle = ctypes.c_void_p(int(process._handle))
        _check(_kernel.AssignProcessToJobObject(self._handle, handle))
        ctypes.WinDLL("ntdll").NtResumeProcess(handle)

    def pids(self) -> list[int]:
        """Return the IDs of the live processes."""
        data = ctypes.create_string_buffer(8 + MAX_PROCESSES * struct.calcsize("P"))
        _kernel.QueryInformationJobObject(self._handle, _PROCESS_ID_LIST, data, len(data), None)
        (count,) = struct.unpack_from("<4xI", data)
        return list(struct.unpack_from(f"{count}P", data, 8))

    def kill(self) -> None:
        """End all processes."""
        _kernel.TerminateJobObject(self._handle, 1)

    def __del__(self) -> None:
        _kernel.CloseHandle(self._handle)


def tcp_sockets() -> Iterator[tuple[int, int, int]]:
    """Yield the process, the local port and the remote port of each TCP socket."""
    read = ctypes.WinDLL("iphlpapi").GetExtendedTcpTable
    for family, (row, positions) in _ROWS.items():
        size, status = ctypes.c_ulong(4), _INSUFFICIENT_BUFFER
        while status == _INSUFFICIENT_BUFFER:
            data = ctypes.create_string_buffer(size.value)
            status = read(data, ctypes.byref(size), False, int(family), _TABLE_WITH_OWNERS, 0)
        (count,) = (0,) if status else struct.unpack_from("<I", data)
        for fields in row.iter_unpack(data.raw[4 : 4 + count * row.size]):
            state, local, remote, pid = (fields[each] for each in positions)
            yield pid, socket.ntohs(local), 0 if state == _LISTENING else socket.ntohs(remote)
