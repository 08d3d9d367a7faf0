"""`minibroker serve --test` in a thread, so that fault exploration can observe its broker."""

from __future__ import annotations

import asyncio
import io
import logging
import socket
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ..node.option_error import OptionError
from ..node.options import collect
from ..node.process import SWITCH_INTERVAL, BrokerProcess, set_up_process
from ..testing import TestBroker
from .rabbitmq_tools.managed_node import ManagedNode
from .server_process import ServerHost, StartupError

logger = logging.getLogger("minibroker.serve")


class _ThreadedBroker(BrokerProcess):
    """A run of `serve` that leaves the signals and standard output to its host."""

    def run_in_thread(self, loop: asyncio.AbstractEventLoop) -> int:
        """Serve until `stop` is called, and return the exit status."""
        try:
            return self._run_in(loop, ManagedNode)
        finally:
            for descriptor in self._node.waiting_for_exit if self._node else ():
                socket.close(descriptor)

    def _on_ready(self) -> None:
        sys.setswitchinterval(SWITCH_INTERVAL)
        self.write_ready_file()

    def stop(self, reason: str, fields: Mapping[str, object], status: int = 0) -> None:
        """Begin an orderly shutdown with an exit status."""
        logger.info("%s: stopping", reason, extra={"fields": fields})
        self._status = status
        self._stopping.set()


class ServerThread(ServerHost):
    """A test broker in this process. Without `--test`, it has the defaults of `serve`."""

    def __init__(self, parse: Callable[[Sequence[str]], Mapping[str, Any]]) -> None:
        """Install the tools. `parse` converts the arguments of `serve` to its options."""
        super().__init__()
        self._parse = parse
        self._status: int | None = None

    @property
    def broker(self) -> TestBroker:
        """The running broker."""
        assert self._run.kit is not None
        return self._run.kit.broker

    def start(
        self, options: Sequence[str], environment: Mapping[str, str], *, capture_log: bool = True
    ) -> None:
        """Start the broker, without waiting for it. Raises `OptionError`."""
        given = self._parse(
            [*options, f"--ready-file={self.ready_file}", f"--ctl-dir={self.tools}"]
        )
        config = collect(given, environment)
        if config.data is not None:
            raise OptionError("--explore starts each run with an empty broker: omit --data")
        config = replace(config, test=True, control=config.control or ("127.0.0.1", 0))
        self._log = io.StringIO()
        self._loop = set_up_process(config, environment, self._log if capture_log else None)
        self._run = _ThreadedBroker(given, config)
        self._thread = threading.Thread(target=self._serve, name="minibroker-server", daemon=True)
        self._thread.start()
        self._cleanup.callback(self._stop)

    def _serve(self) -> None:
        status = 2
        try:
            status = self._run.run_in_thread(self._loop)
        except OptionError as error:
            self._log.write(f"minibroker: {error}\n")
        finally:
            self._status = status

    def status(self) -> int | None:
        """Return the broker's exit status, or `None` while it is running."""
        return self._status

    def ensure_running(self) -> None:
        """Raise `StartupError` if a script has stopped the broker."""
        if self._status is not None or self.ready() is None:
            raise StartupError(
                "minibroker run: --explore requires a broker that keeps running, but an --init "
                "script has stopped it: omit `rabbitmqctl stop`"
            )

    def log(self) -> str:
        """Return the log that has been captured so far."""
        return self._log.getvalue()

    def _stop(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._run.stop, "the run is over", {})
        self._thread.join()
