"""A Kombu and Celery transport with RabbitMQ's semantics that needs no server.

`Connection("minibroker://")` in Kombu and `broker_url="minibroker+memory://"` in Celery use an
in-process broker. `minibroker+file:///dir` uses a data directory that any number of processes can
share. Importing this package registers the URL schemes with Kombu, either immediately or when Kombu
is imported. It imports neither Kombu nor the broker itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..common.lazy_imports import lazy_getattr
from . import shared_names as shared_names  # must exist before any worker process is forked
from .registration import make_known

if TYPE_CHECKING:
    from .brokers import broker, reset, use
    from .transport import Transport

__all__ = ["Transport", "broker", "make_known", "reset", "use"]

_LAZY_MODULES = {
    "Transport": "transport",
    "broker": "brokers",
    "reset": "brokers",
    "use": "brokers",
}

make_known()


__getattr__ = lazy_getattr(__name__, _LAZY_MODULES)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
