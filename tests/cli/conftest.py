"""Fixtures: the data directories of the `inspection` tests, and an address with no broker."""

from __future__ import annotations

import socket

import pytest

from ..storage.inspection.conftest import closed_log, killed_log, make_log

__all__ = ["closed_log", "killed_log", "make_log"]


@pytest.fixture
def unused_address():
    """Yield a `host:port` that refuses connections. It stays bound, so no server can use it."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"
