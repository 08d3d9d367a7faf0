"""Runs `minibroker record` in a subprocess."""

from __future__ import annotations

from pathlib import Path

from ..support.servers.serve import CliProcess, environment


class RecordProcess(CliProcess):
    """`minibroker record`. The constructor waits for the first output line."""

    def __init__(self, upstream: str, out: Path, *options: str, prelude: str = "") -> None:
        arguments = ["record", "--upstream", upstream, "--out", out, *options]
        super().__init__(arguments, prelude=prelude, env=environment())
        self.read_ready_line()

    @property
    def guest_url(self) -> str:
        """The proxy's URL, with the default user's credentials."""
        return self.url.replace("//", "//guest:guest@")
