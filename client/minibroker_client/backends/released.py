"""The adapter for third-party drivers that were written for an earlier release.

The rest of the client reads a driver's flags from its `Features`, and finds its optional members
with protocols. A released driver may instead:

- implement `register_queue` and `topology` under their former names,
- state a flag as a plain attribute,
- forward to another driver with `__getattr__`, which protocols ignore since Python 3.12.
"""

from __future__ import annotations

from dataclasses import replace
from inspect import getattr_static, getmembers_static
from typing import Any, cast

from ..transport.renamed import DRIVER_NAMES, Proxy, implemented_name
from .core.driver import Driver, Features, TopologyStore

_FLAGS = "counted_per_ms", "size_is_expensive"
"""The fields of `Features` that were attributes of the driver."""
_FORWARDED = "find_queue", "may_hide_queues", "missing_queues", "peers", "registry"
"""The optional members that a driver may provide through `__getattr__`."""
_PER_MESSAGE = "ack", "lease", "nack", "put", "renew"


def adapt(driver: Driver) -> Driver:
    """Return a driver with the current interface: `driver` itself, or else a wrapper."""
    flags = [name for name in _FLAGS if hasattr(driver, name)]
    is_renamed = any(implemented_name(driver, name) != name for name in DRIVER_NAMES)
    forwards = any(
        getattr(driver, name, None) is not None and getattr_static(driver, name, None) is None
        for name in _FORWARDED
    )
    if flags or is_renamed or forwards:
        return cast("Driver", _ReleasedDriver(driver, flags))
    return driver


class _ReleasedDriver(Proxy[Any]):
    """A wrapper, because setting current names on the driver would redirect its own calls too."""

    def __init__(self, inner: Any, flags: list[str]) -> None:
        super().__init__(inner)
        self._flags = flags
        self._topology_name = implemented_name(inner, "topology")
        # Protocols must find the optional members here, and no message should pay for the proxy.
        methods = {name for name, _ in getmembers_static(inner, callable) if name[0] != "_"}
        for name in methods.union(_FORWARDED, _PER_MESSAGE) - {"features", "topology"}:
            if hasattr(inner, name):
                setattr(self, name, getattr(inner, name))
        self.register_queue = getattr(inner, implemented_name(inner, "register_queue"))

    @property  # type: ignore[misc]  # read-only
    def __class__(self) -> type:  # pyright: ignore[reportIncompatibleMethodOverride]  # read-only
        """The driver's class, so that `isinstance` finds a base such as `LeasesByLevels`."""
        return type(self._inner)

    @property
    def features(self) -> Features:
        """The driver's features, with the flags that it states as attributes."""
        features: Features = self._inner.features
        if not self._flags:
            return features
        return replace(features, **{name: getattr(self._inner, name) for name in self._flags})

    @property
    def topology(self) -> TopologyStore:
        """The driver's topology store, under either name."""
        store: TopologyStore = getattr(self._inner, self._topology_name)
        return store
