"""Rejects a third-party driver with a member that the client would silently ignore."""

from __future__ import annotations

from inspect import getattr_static

from ..remote import driver as interface
from .core.missing_queues import SupportsProvisioning
from .core.scan import SupportsSizeRange
from .core.transport_connection import SupportsJobRequests
from .kombu.peers import SupportsPeers

REPLACEMENTS = {
    "know": "rename it to `register_queue`",
    "facts": "rename it to `topology`",
    "counted_per_ms": "set `Features.counted_per_ms` instead",
    "size_is_expensive": "set `Features.size_is_expensive` instead",
}
OPTIONAL_INTERFACES = (
    interface.AckWriter,
    interface.HidesQueues,
    interface.Interruptible,
    interface.LeasesFromFirstQueue,
    interface.SupportsAbandon,
    interface.SupportsCountLimit,
    interface.SupportsEmptyCheck,
    interface.SupportsExpiry,
    interface.SupportsForget,
    interface.SupportsQueueLocation,
    interface.SupportsRegistry,
    SupportsJobRequests,
    SupportsPeers,
    SupportsProvisioning,
    SupportsSizeRange,
)


def check_names(driver: object) -> None:
    """Raise `TypeError` if a driver or its class has a member that has been replaced."""
    problems = [
        f"`{name}` is no longer used: {advice}"
        for name, advice in REPLACEMENTS.items()
        if hasattr(driver, name)
    ]
    if problems:
        kind = driver if isinstance(driver, type) else type(driver)
        raise TypeError(f"cannot use the driver {kind.__qualname__}: {'; '.join(problems)}")


def check_forwarding(driver: object) -> None:
    """Raise `TypeError` if a driver provides an optional member only through `__getattr__`.

    `isinstance` does not find such a member, so the driver would lose abilities.
    """
    if not hasattr(driver, "__getattr__"):
        return
    forwarded = {
        f"`{name}`"
        for optional in OPTIONAL_INTERFACES
        for name in (*vars(optional), *optional.__annotations__)
        if not name.startswith("_")
        and getattr(driver, name, None) is not None
        and getattr_static(driver, name, None) is None
    }
    if forwarded:
        raise TypeError(
            f"cannot use the driver {type(driver).__qualname__}: optional members are not found "
            f"through `__getattr__`. Define {', '.join(sorted(forwarded))} on the driver itself, "
            "or subclass the driver that it wraps"
        )
