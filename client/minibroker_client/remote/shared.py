"""What several drivers do alike: reading their options, and working in batches."""

from __future__ import annotations

import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import import_module
from operator import attrgetter
from typing import Any, TypeVar

from ..transport.base import Address
from ..transport.dialling import tls_files
from .driver import Driver, Leased

T = TypeVar("T")
K = TypeVar("K")


def needed(module: str, extra: str) -> Any:
    """A driver's library, or `ImportError` that says how to get it."""
    try:
        return import_module(module)
    except ImportError as error:
        package = module.partition(".")[0]
        how = f"pip install 'minibroker[{extra}]'"
        if getattr(sys, "frozen", False):
            how = f"build this program where it is installed ({how})"
        raise ImportError(f"this URL needs the package {package}: {how}") from error


def lease_of(address: Address) -> float:
    """The option `lease`, in seconds. `ValueError` where that is no time."""
    seconds = float(address.options.get("lease", 30))
    if not 0 < seconds < float("inf"):
        raise ValueError(f"lease is a time above 0 s, not {seconds:g}")
    return seconds


def prefix_of_names(address: Address) -> str:
    """What the names of queues begin with in a system where many programs have theirs."""
    if address.options.get("envelope") and "queue_name_prefix" in address.options:
        return str(address.options["queue_name_prefix"])
    given = address.options.get("prefix")
    name = address.virtual_host.strip("/") if given is None else str(given)
    return f"{name}-" if name else ""


def tls_options(address: Address) -> dict[str, Any]:
    """What an address says of TLS, by the names of the client's options."""
    given = dict(address.ssl) if isinstance(address.ssl, Mapping) else {}
    return {**given, **tls_files(given)}


def grouped(items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """The items of each key, in their order."""
    groups: dict[K, list[T]] = defaultdict(list)
    for each in items:
        groups[key(each)].append(each)
    return groups


def by_queue(leases: Iterable[Leased]) -> dict[str, list[Leased]]:
    """The leases of each queue, in order: systems settle those of one together."""
    return grouped(leases, attrgetter("queue"))


def in_batches(items: Sequence[T], most: int) -> list[Sequence[T]]:
    """The items in order, at most so many together."""
    return [items[start : start + most] for start in range(0, len(items), most)]


def wall_clock() -> int:
    """Milliseconds since the epoch."""
    return time.time_ns() // 1_000_000


def purge_by_leasing(driver: Driver, queue: str, at_once: int) -> int:
    """`purge` for systems whose own purge would also delete what others have leased."""
    count = 0
    while leased := driver.lease([(queue, at_once)], 0.0):
        now = wall_clock()
        ready = []
        for each in leased:
            if each.due is not None and each.due > now:
                driver.nack([each], each.due - now)
            else:
                ready.append(each)
        count += len(ready) - len(driver.ack(ready))
    return count
