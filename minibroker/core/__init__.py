"""The broker without its network servers: the lock, timer thread and in-process connections."""

from ..common.lazy_imports import lazy_getattr

__getattr__ = lazy_getattr(__name__, {})
