"""MiniBroker as a transport of Kombu and Celery: no socket, no server, RabbitMQ's rules.

`Connection("minibroker://")` in Kombu and `broker_url="minibroker+memory://"` in Celery use the
broker of this process. Importing this makes both names known to Kombu, at once or as soon as Kombu
is imported, and imports neither Kombu nor a broker by itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..common.lazy_imports import lazy_getattr
from . import shared_names as shared_names  # before processes are forked that have to see them
from .registration import make_known

if TYPE_CHECKING:
    from .brokers import broker, reset, use
    from .transport import Transport

__all__ = ["Transport", "broker", "make_known", "reset", "use"]

_HOMES = {"Transport": "transport", "broker": "brokers", "reset": "brokers", "use": "brokers"}

make_known()


__getattr__ = lazy_getattr(__name__, _HOMES)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
