"""How Kombu learns the names of the transport. Imports nothing of Kombu.

Kombu has one table of transports, `kombu.transport.TRANSPORT_ALIASES`, and no entry points for it
(Kombu 5.7). Names are put into it when it is there, or else when it gets there. See
docs/decisions/0026-how-kombu-finds-the-transport.md.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

TABLE = "kombu.transport"
NAMES = ("minibroker", "minibroker+memory")
"""The second one is asked for where a URL of a failover list is taken as it stands."""
CLASS = "minibroker.kombu.transport:Transport"


def make_known() -> None:
    """Let Kombu resolve `NAMES`, now or once it is imported. Doing it twice does nothing."""
    module = sys.modules.get(TABLE)
    if module is not None:
        _enter(module)
    elif not any(isinstance(finder, _ImportHook) for finder in sys.meta_path):
        sys.meta_path.insert(0, _ImportHook())


def _enter(module: ModuleType) -> None:
    aliases: dict[str, str] | None = getattr(module, "TRANSPORT_ALIASES", None)
    if aliases is not None:  # not while it is being imported, by a thread or a module below it
        for name in NAMES:
            aliases.setdefault(name, CLASS)


class _ImportHook:
    """Finds nothing: it waits for one module, and goes when that one is imported."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """The spec as anybody else finds it, with something to do after the module is run."""
        if fullname != TABLE:
            return None
        sys.meta_path.remove(self)
        spec = find_spec(fullname)
        loader = None if spec is None else spec.loader
        if loader is None:
            return spec
        run = loader.exec_module

        def run_and_enter(module: ModuleType) -> None:
            del loader.exec_module
            run(module)
            _enter(module)

        loader.exec_module = run_and_enter  # type: ignore[method-assign]  # of this one alone
        return spec
