"""Carries the durable state of an in-memory node from its stop to the next `rabbitmq-server`.

A RabbitMQ container keeps its data over such a restart, even without a volume. The state is written
as an ordinary data directory, and only at the stop, so the running broker never waits for a disk.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from ...broker.broker import Broker
from ...clock import ManualClock
from ...model.message import copy_message
from ...snapshots import apply, take
from ...snapshots.through_log import write_log

TIME_FILE = "stopped-at"
"""The broker's time at the stop, which a test clock may have advanced."""


def save(broker: Broker, directory: Path) -> None:
    """Create `directory` with the broker's durable state. Raises `LogError` or `OSError`."""
    incomplete, snapshot = directory.with_suffix(".partial"), take(broker)
    shutil.rmtree(incomplete, ignore_errors=True)
    write_log(snapshot, incomplete)
    (incomplete / TIME_FILE).write_text(str(snapshot.time), encoding="ascii")
    incomplete.rename(directory)


def load(broker: Broker, directory: Path) -> None:
    """Load the saved state into an in-memory broker. Raises `LogError` or `OSError`."""
    now = max(broker.clock.now(), int((directory / TIME_FILE).read_bytes()))
    with Broker(data=directory, clock=ManualClock(now), profile=broker.profile) as saved:
        apply(broker, take(saved, copy_message))
