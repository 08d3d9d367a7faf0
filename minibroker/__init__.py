"""MiniBroker: an embeddable message broker with RabbitMQ's behaviour.

Applications embed a `Broker`, and usually connect to it with the `minibroker_client` package.

PYTEST_DONT_REWRITE keeps pytest from warning if this package was imported before pytest started.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .broker.broker import Broker
    from .clock import Clock, ManualClock, SystemClock
    from .model.access import Permissions, TopicPermissions
    from .model.message import Message
    from .model.profile import PROFILES, Profile
    from .version import __version__
    from .wire.properties import PLAIN, Properties

__all__ = [
    "PLAIN",
    "PROFILES",
    "Broker",
    "Clock",
    "ManualClock",
    "Message",
    "Permissions",
    "Profile",
    "Properties",
    "SystemClock",
    "TopicPermissions",
    "__version__",
]

_LAZY_MODULES = {
    "PLAIN": "wire.properties",
    "PROFILES": "model.profile",
    "Broker": "broker.broker",
    "Clock": "clock",
    "ManualClock": "clock",
    "Message": "model.message",
    "Permissions": "model.access",
    "Profile": "model.profile",
    "Properties": "wire.properties",
    "SystemClock": "clock",
    "TopicPermissions": "model.access",
    "__version__": "version",
}
"""The module that defines each public name.

The modules are imported on first use, because every pytest run loads the plugin wherever MiniBroker
is installed, and that must cost almost nothing.
"""


def __getattr__(name: str) -> Any:
    home = _LAZY_MODULES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(f".{home}", __name__), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
