"""Connects a `Broker` to the listener of its shared data directory."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from ..shared.listener import DirectoryListener, HttpApi

if TYPE_CHECKING:
    from .broker import Broker


def new_listener(broker: Broker, on_stop: Callable[[], None] | None = None) -> DirectoryListener:
    """Create the listener for the data directory of a broker."""

    def new_http_api() -> HttpApi:
        from ..management.directory_api import DirectoryApi  # noqa: PLC0415 -- rarely needed

        return DirectoryApi(broker)

    assert broker.directory is not None
    return DirectoryListener(Path(broker.directory), broker, new_http_api, on_stop)
