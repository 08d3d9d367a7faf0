"""The embeddable `Broker`, and the process that serves a shared data directory."""

from ..common.lazy_imports import lazy_getattr

__getattr__ = lazy_getattr(__name__, {})
