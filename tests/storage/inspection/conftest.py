"""Fixtures with the files of logs written by brokers, for tests to corrupt."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import pytest

from .logs import contents_of, fill, open_broker, publish, settle

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


@pytest.fixture(scope="session")
def closed_log(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """Return the files of a cleanly closed log with every kind of content."""
    path = tmp_path_factory.mktemp("closed_log") / "log"
    fill(path)
    return contents_of(path)


@pytest.fixture(scope="session")
def killed_log(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """Return the files of a log whose broker was killed some time after a checkpoint."""
    path = tmp_path_factory.mktemp("killed_log") / "log"
    fill(path)
    with open_broker(path) as broker:
        # Disable rewrites based on the last acks, because tests truncate these acks.
        broker._durability.committer.compactor._next_step = math.inf
        channel = broker.connect().channel()
        channel.declare_queue("new", durable=True)
        publish(channel, "new", 40)
        settle(channel, "jobs", 3)
        broker.sync()
        return contents_of(path)


@pytest.fixture
def make_log(tmp_path: Path) -> Callable[[dict[str, bytes]], Path]:
    """Return a function that writes the given files to a data directory."""

    def make(contents: dict[str, bytes]) -> Path:
        path = tmp_path / "log"
        path.mkdir()
        for name, data in contents.items():
            (path / name).write_bytes(data)
        return path

    return make
