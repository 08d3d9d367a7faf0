"""MiniBroker: an embeddable message broker with RabbitMQ's behaviour.

Applications embed a `Broker`, and usually connect to it with the `minibroker_client` package.

PYTEST_DONT_REWRITE keeps pytest from warning if this package was imported before pytest started.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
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
    if name == "storage":  # An in-memory broker does not import it.
        return import_module(".storage", __name__)
    home = _LAZY_MODULES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(f".{home}", __name__), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


_OLD_PATHS = {
    # Installed launchers import this module.
    "minibroker.cli.rabbitmq_tools.main": "minibroker.container.rabbitmq_tools.main",
    "minibroker.store.filesystem": "minibroker.storage.segments.filesystem",
    "minibroker.testing.snapshots.Snapshot": "minibroker.snapshots.images:Snapshot",
    "minibroker.testing.snapshots.images": "minibroker.snapshots.images",  # named in pickles
    "minibroker_client.aio.workers.RpcClient": "minibroker_client.workers.rpc.client:RpcClient",
    "minibroker_client.aio.workers.Worker": "minibroker_client.workers.worker:Worker",
    "minibroker_client.aio.workers.rpc": "minibroker_client.workers.rpc.client",
    "minibroker_client.aio.workers.worker": "minibroker_client.workers.worker",
    "minibroker_client.remote.mongodb": "minibroker_client.backends.mongodb",
    "minibroker_client.remote.nats": "minibroker_client.backends.nats",
    "minibroker_client.remote.redis": "minibroker_client.backends.redis",
    "minibroker_client.remote.servicebus": "minibroker_client.backends.servicebus",
    "minibroker_client.remote.sqs": "minibroker_client.backends.sqs",
    "minibroker_client.remote.transport": "minibroker_client.backends.transport",
}
"""The current `module` or `module:name` for each import path of an earlier release.

An old path imports the same object, so `pickle` and `mock.patch` work with either path. Type
checkers cannot read this table, so a path in the API reference remains a file that re-exports its
names. The table is in this file because importing a submodule here could deadlock.
"""

_OLD_PACKAGES = {old.rpartition(".")[0] for old in _OLD_PATHS}


class _OldPathImporter:
    """Imports the paths in `_OLD_PATHS`, and the packages that contained them and no longer exist.

    It follows the standard finders in `sys.meta_path`, so it only sees imports that would fail.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return a spec for an old path, or `None` for any other name."""
        if name not in _OLD_PATHS and name not in _OLD_PACKAGES:
            return None
        loader: Any = self  # its base class, `importlib.abc.Loader`, is slow to import
        return ModuleSpec(name, loader, is_package=name in _OLD_PACKAGES)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace an empty module with the moved one, or fill a former package."""
        if module.__name__ in _OLD_PATHS:
            sys.modules[module.__name__] = import_module(_OLD_PATHS[module.__name__])
        for old, new in _OLD_PATHS.items():
            package, _, name = old.rpartition(".")
            if package == module.__name__:
                home, _, attribute = new.partition(":")
                moved = import_module(home)
                setattr(module, name, getattr(moved, attribute) if attribute else moved)


sys.meta_path.append(_OldPathImporter())
