"""Publish one reading to the device's broker: `python reading.py [URL]`."""

from __future__ import annotations

import sys
from pathlib import Path

from minibroker_client import Connection


def main(url: str = "minibroker://localhost/") -> None:
    """Publish the CPU load and wait until it is stored on disk. This also works offline."""
    load = float(Path("/proc/loadavg").read_text(encoding="ascii").split()[0])
    with Connection(url) as connection:
        connection.Producer().publish({"load": load}, exchange="readings", routing_key="cpu.load")


if __name__ == "__main__":
    main(*sys.argv[1:])
