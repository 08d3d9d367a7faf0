"""Rejects a third-party driver with a member that the client would silently ignore."""

from __future__ import annotations

from inspect import getattr_static

from ..remote import driver as interface
from .core.missing_queues import SupportsProvisioning
from .core.scan import SupportsSizeRange
from .core.transport_connection import SupportsJobRequests
from .kombu.peers import SupportsPeers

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
    interface.SupportsPublishCheck,
    interface.SupportsQueueLocation,
    interface.SupportsRegistry,
    SupportsJobRequests,
    SupportsPeers,
    SupportsProvisioning,
    SupportsSizeRange,
)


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
