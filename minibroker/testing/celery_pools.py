"""Disconnects Celery applications from a test broker that has closed.

An application caches its connection pool, and so would never read the next test's broker URL.
Celery resets these caches only after a fork, and has no public call for that.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..common.celery_apps import celery_apps
from ..common.lazy_imports import imported_class
from .patches.addresses import LOCAL_HOSTS


def reset_celery_pools(host: str, port: int, vhost: str | None = None) -> None:
    """Discard the connections of each application that has used this address."""
    hosts = LOCAL_HOSTS if host in LOCAL_HOSTS else (host,)

    def has_address(pool: Any) -> bool:
        used = pool.connection
        is_on_host = used.hostname in hosts and vhost in {None, used.virtual_host}
        return is_on_host and (used.port or used.transport.default_port) == port

    _reset_pools(has_address)


def reset_in_process_pools(broker: object) -> None:
    """Discard the connections of each application that has reached `broker` through `use`."""
    in_process: Any = imported_class("minibroker.kombu.kombu_connection", "Connection")
    if in_process is None:
        return

    def has_broker(pool: Any) -> bool:
        opened = (vars(each).get("_connection") for each in list(pool._resource.queue))
        return any(isinstance(each, in_process) and each.broker is broker for each in opened)

    _reset_pools(has_broker)


def _reset_pools(is_stale: Callable[[Any], bool]) -> None:
    with suppress(AttributeError):  # a later Celery must not fail tests that do not need this
        for app in celery_apps():
            if app._pool is not None and is_stale(app._pool):
                _reset(app)


def _reset(app: Any) -> None:
    pool, pools = app._pool, sys.modules["kombu.pools"]
    app._pool = app.amqp._producer_pool = None
    # Kombu would return the same pools for a later broker on this port.
    for key in [key for key, each in pools.connections.items() if each is pool]:
        pools.connections.pop(key)
        pools.producers.pop(key, None)
    pool.force_close_all(close_pool=False)
    if "control" in vars(app):
        vars(app.control.mailbox).pop("producer_pool", None)
    rpc = sys.modules.get("celery.backends.rpc")
    if rpc is not None and isinstance(app._backend, rpc.RPCBackend):
        app._backend.result_consumer.on_after_fork()
