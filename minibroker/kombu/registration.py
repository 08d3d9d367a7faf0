"""Registers the transport's URL schemes with Kombu, without importing Kombu.

`Connection("minibroker://")` should work without an import or a setting. Kombu 5.7 looks up
transports in one dict, `kombu.transport.TRANSPORT_ALIASES`, and has no entry points for them. Its
serializer entry points are loaded too late for a program that imports only `Connection`.

The wheel therefore installs a `.pth` file that imports `minibroker.kombu` when `kombu.transport` is
imported. The schemes are added to the dict immediately if it exists, or else by an import hook.
Where `.pth` files are not read, the entry point in `serializer` has the same effect.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

ALIASES_MODULE = "kombu.transport"
NAMES = ("minibroker", "minibroker+memory", "minibroker+file", "minibrokers")
"""Kombu looks up the names with a `+` when it uses a URL from a failover list unparsed.
`minibrokers` is registered only for an error message that names the right URL.
"""
CLASS = "minibroker.kombu.transport:Transport"


def make_known() -> None:
    """Register the `minibroker://`, `minibroker+memory://` and `minibroker+file://` URL schemes.

    If Kombu is not imported yet, they are registered when it is. Importing `minibroker.kombu` calls
    this function. Idempotent.
    """
    module = sys.modules.get(ALIASES_MODULE)
    if module is not None:
        _add_aliases(module)
    elif not any(isinstance(finder, _ImportHook) for finder in sys.meta_path):
        sys.meta_path.insert(0, _ImportHook())


def _add_aliases(module: ModuleType) -> None:
    aliases: dict[str, str] | None = getattr(module, "TRANSPORT_ALIASES", None)
    if aliases is not None:  # missing while another thread or a submodule is still importing it
        for name in NAMES:
            aliases.setdefault(name, CLASS)


class _ImportHook:
    """A meta path finder that waits for `kombu.transport` to be imported, then removes itself."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the module's regular spec, with a loader that also registers the URL schemes."""
        if fullname != ALIASES_MODULE:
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
            _add_aliases(module)

        loader.exec_module = run_and_enter  # type: ignore[method-assign]  # this instance only
        return spec
