"""`minibroker serve` from a given source tree, such as that of an earlier release."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from . import launchers

if TYPE_CHECKING:
    from pathlib import Path


class ServerOfTree(launchers.MiniBrokerServer):  # type: ignore[misc,name-defined]  # imported dynamically
    """A server with the default settings, whose data and log are stored in a new `directory`."""

    def __init__(self, directory: Path, tree: Path, *, durable: bool = True) -> None:
        directory.mkdir()
        data = ["--data", str(directory / "data")] if durable else []
        super().__init__(directory, "--log-level", "error", "--management", "0", *data)
        self._paths = [str(tree), str(tree / "client")]

    def _spawn(self) -> Any:
        # Unlike PYTHONPATH, this takes precedence over the working directory.
        prelude = f"import sys; sys.path[:0] = {self._paths!r}"
        command = ["serve", "--port", "0", *self.options]
        return launchers.CliProcess(command, prelude=prelude, errors=self.directory / "errors.log")
