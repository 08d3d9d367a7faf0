"""The import paths of earlier releases, for the broker and the client.

When a released module moves, add a row to `MOVED`. Its old path then imports the same module
object, so `isinstance`, `pickle` and `mock.patch` work with either path. Type checkers cannot read
this table, so a path that the manual still recommends remains a file that re-exports its names.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "minibroker.broker.contents": "minibroker.core.contents",
    "minibroker.broker.local": "minibroker.core.local",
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
"""The current `module` or `module:name` of each old path."""

_PARENTS = {old.rpartition(".")[0] for old in MOVED}


class OldNameImporter:
    """Imports the paths in `MOVED`, and the packages that contained them and no longer exist.

    It follows the standard finders in `sys.meta_path`, so it only sees imports that would fail.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return a spec for an old path, or `None` for any other name."""
        if name not in MOVED and name not in _PARENTS:
            return None
        return ModuleSpec(name, self, is_package=name in _PARENTS)  # type: ignore[arg-type]  # importlib.abc.Loader is slow to import

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace an empty module with the moved one, or fill a former package."""
        if module.__name__ in MOVED:
            sys.modules[module.__name__] = import_module(MOVED[module.__name__])
        for old, new in MOVED.items():
            package, _, name = old.rpartition(".")
            if package == module.__name__:
                home, _, attribute = new.partition(":")
                moved = import_module(home)
                setattr(module, name, getattr(moved, attribute) if attribute else moved)
