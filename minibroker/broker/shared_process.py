"""The main program of the detached broker process that serves a shared data directory.

`shared.launching` starts it. Several clients may do so at once, and only the process that gets the
serving lock imports the broker.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from ..common.directory_options import DirectoryOptions
from ..errors import LogLocked
from ..shared import handshake
from ..shared.files import ServingLock, remove_endpoints
from ..shared.isolation import reset_inherited_state
from ..storage.segments.lock import DirectoryLock


def main(job: dict[str, Any]) -> NoReturn:
    """Serve the job's directory until no client has used it for a few seconds, then exit."""
    reset_inherited_state()
    # The client must not see the broker as its child, for example in `os.wait`. A frozen
    # application cannot do this, because its files may be deleted when the first process exits.
    if hasattr(os, "fork") and not getattr(sys, "frozen", False) and os.fork():
        os._exit(0)
    directory = Path(job["directory"])
    try:
        lock = _try_lock(directory)
        if lock is None:
            _report({"started": False})
            os._exit(0)
        # If the serving lock's file was deleted, the address may belong to a running broker.
        DirectoryLock(directory).release()
        remove_endpoints(directory)
        from .on_demand import OnDemandBroker  # noqa: PLC0415 -- see the module docstring

        broker = OnDemandBroker(directory, lock, DirectoryOptions.from_mapping(job["options"]))
    except Exception as error:  # noqa: BLE001 -- raised by the client
        _report(handshake.error_message(error))
        os._exit(1)
    _report({"started": True})
    broker.run()
    os._exit(0)


def _try_lock(directory: Path) -> ServingLock | None:
    try:
        return ServingLock(directory)
    except LogLocked:
        return None


def _report(message: dict[str, Any]) -> None:
    """Send the outcome to the client that started this process, and detach from its pipes."""
    with suppress(OSError):  # the client has exited
        os.write(1, b"\n" + handshake.encode(message))
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in range(3):
        os.dup2(null, descriptor)
