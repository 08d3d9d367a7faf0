"""Helpers shared by the drivers: option parsing and batching."""

from __future__ import annotations

import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import import_module
from operator import attrgetter
from typing import Any

from minibroker.common.extras import install_command

from ...network.dialling import tls_files
from ...remote.driver import Driver, Leased
from ...transport.base import Address


def import_optional(module: str, extra: str) -> Any:
    """Import a driver's library, or raise an `ImportError` that says how to install it."""
    try:
        return import_module(module)
    except ImportError as error:
        package = module.partition(".")[0]
        how = install_command(extra)
        if getattr(sys, "frozen", False):
            how = f"rebuild this program in an environment that has it ({how})"
        raise ImportError(f"this URL requires the package {package}: {how}") from error


def lease_option(address: Address) -> float:
    """Return the `lease` option in seconds. Raises `ValueError` for an invalid value."""
    seconds = float(address.options.get("lease", 30))
    if not 0 < seconds < float("inf"):
        raise ValueError(f"lease must be a finite time above 0 s, not {seconds:g}")
    return seconds


def queue_name_prefix(address: Address) -> str:
    """Return the queue name prefix, for backends whose namespace is shared with other programs."""
    if address.options.get("envelope") and "queue_name_prefix" in address.options:
        return str(address.options["queue_name_prefix"])
    given = address.options.get("prefix")
    name = address.virtual_host.strip("/") if given is None else str(given)
    return f"{name}-" if name else ""


def tls_options(address: Address) -> dict[str, Any]:
    """Return the address's TLS options as a dict, after checking that their files are readable."""
    given = dict(address.ssl) if isinstance(address.ssl, Mapping) else {}
    return {**given, **tls_files(given)}


def group_by[T, K](items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group items by `key`, preserving their order."""
    groups: dict[K, list[T]] = defaultdict(list)
    for each in items:
        groups[key(each)].append(each)
    return groups


def group_by_queue(leases: Iterable[Leased]) -> dict[str, list[Leased]]:
    """Group leases by queue, preserving their order. Backends settle one queue per call."""
    return group_by(leases, attrgetter("queue"))


def in_batches[T](items: Sequence[T], size: int) -> list[Sequence[T]]:
    """Split items into consecutive batches of at most `size`."""
    return [items[start : start + size] for start in range(0, len(items), size)]


def wall_clock() -> int:
    """Return the current time in milliseconds since the epoch."""
    return time.time_ns() // 1_000_000


def requeue_delayed(
    leases: Iterable[Leased], requeue: Callable[[list[Leased], int], object], now: int
) -> list[Leased]:
    """Requeue the messages that are not due yet for their remaining delay, and return the rest."""
    ready = []
    for each in leases:
        if each.due is not None and each.due > now:
            requeue([each], each.due - now)
        else:
            ready.append(each)
    return ready


def purge_by_leasing(driver: Driver, queue: str, batch_size: int) -> int:
    """Purge a queue by leasing and acking its ready messages, and return their number.

    This is for backends whose native purge would also delete messages leased by other clients.
    """
    count = 0
    while leased := driver.lease([(queue, batch_size)], 0.0):
        ready = requeue_delayed(leased, driver.nack, wall_clock())
        count += len(ready) - len(driver.ack(ready))
    return count
