"""The `celery.result_backends` entry point, which names the right URL for a result backend."""

from __future__ import annotations

from importlib import import_module
from typing import NoReturn


def reject(*_: object, **__: object) -> NoReturn:
    """Raise Celery's `ImproperlyConfigured`, because MiniBroker's URLs are broker URLs."""
    error: Exception = import_module("celery.exceptions").ImproperlyConfigured(
        "a minibroker URL is not a result backend: use rpc:// to send results through the broker, "
        "or another of Celery's backends, such as redis://host or db+sqlite:///results.db"
    )
    raise error
