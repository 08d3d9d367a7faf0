"""The files with which a script's `rabbitmq-server` asks `minibroker run` to start the broker."""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress
from pathlib import Path

POLL_INTERVAL = 0.02


class StartRequest:
    """Passes the environment of `rabbitmq-server` through the private `--ctl-dir`."""

    def __init__(self, ctl_dir: Path) -> None:
        self._file = ctl_dir / "start-request.json"

    def expect(self) -> None:
        """Make `rabbitmq-server` send a request instead of starting a broker of its own."""
        self._file.touch(0o600)

    def send(self) -> bool:
        """Send a request and wait until it is finished. Return false if none is expected."""
        try:
            with self._file.open("r+", encoding="ascii") as file:
                if not file.read(1):
                    json.dump(dict(os.environ), file)
        except FileNotFoundError:
            return False
        while self._file.exists():
            time.sleep(POLL_INTERVAL)
        return True

    def receive(self) -> dict[str, str] | None:
        """Return the environment of a complete request, or `None` if there is none yet."""
        with suppress(FileNotFoundError, ValueError):
            return dict(json.loads(self._file.read_bytes()))
        return None

    def finish(self) -> None:
        """Let the sender continue, and expect no further request."""
        self._file.unlink(missing_ok=True)
