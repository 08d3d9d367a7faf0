"""Marks and helpers for tests that use features which Windows does not have."""

from __future__ import annotations

import re
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

WINDOWS = sys.platform == "win32"


def requires(feature: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test on Windows, which lacks `feature`."""
    return pytest.mark.skipif(WINDOWS, reason=f"Windows has no {feature}")


@contextmanager
def resource_limit(name: str, maximum: int) -> Iterator[None]:
    """Lower a limit of this process, such as "RLIMIT_FSIZE". Skips the test on Windows."""
    resource = pytest.importorskip("resource", reason="Windows has no resource limits")
    limit = getattr(resource, name)
    before = resource.getrlimit(limit)
    resource.setrlimit(limit, (maximum, before[1]))  # Python ignores SIGXFSZ
    try:
        yield
    finally:
        resource.setrlimit(limit, before)


def address_in_use() -> str:
    """Return a pattern for MiniBroker's and this system's error text for a port in use."""
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.socket() as other:
        with pytest.raises(OSError) as caught:  # noqa: PT011 -- the text is the result
            other.bind(taken.getsockname())
        return f"Address already in use|{re.escape(caught.value.strerror)}"
