"""The operations of the tools that the HTTP API lacks, in the process of `minibroker serve`.

RabbitMQ can stop its application while the node keeps running. Here, `stop_app` closes the broker
and opens a new one from the durable state, without any listeners. `start_app` then repeats the
startup, including the import of definitions.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from ...broker.broker import Broker
from ...errors import LogError, LogLocked, MiniBrokerError
from ...node.option_error import OptionError
from ...node.option_table import OPTIONS
from ...node.ports import CONTROL, Ports, ports_of, with_previous_ports
from ...node.process import BrokerProcess, NodeManager
from ...node.rabbitmq_conf.directory import Directory
from ...node.startup import prepare
from ...processes.addresses import subscriptions_of
from ...server.port_reservations import reserving_automatic_ports
from ...shared import take_over
from ...shared.files import create_file
from ...storage.journal.checkpoint import is_checkpoint
from ...storage.segments.lock import DirectoryLock
from ...storage.segments.segment import is_segment
from .endpoint import Endpoint, Request
from .node_plugins import NodePlugins
from .node_settings import NodeSettings
from .nodes import NodeDirectory, PreviousRun, startup_variables

logger = logging.getLogger("minibroker.serve")


class ManagedNode(NodeManager):
    """Holds a node's name in the `--ctl-dir` until it is closed, and performs operations on it.

    Raises:
        OptionError: The directory cannot be used, or a node with this name is running.
    """

    def __init__(self, process: BrokerProcess, previous: PreviousRun | None = None) -> None:
        self._previous = previous
        self._process = process
        ctl_dir = process.config.ctl_dir
        assert ctl_dir is not None
        self._directory = NodeDirectory(ctl_dir)
        try:
            self._directory.create()
            self._name_lock = take_over(self._directory.path)
        except LogLocked:
            raise OptionError(
                f"--ctl-dir {ctl_dir}: node {self._directory.name} is already running; set "
                "RABBITMQ_NODENAME to another name"
            ) from None
        except OSError as error:
            raise self._unusable(error) from None
        # In the container image, the data directory is a link into a volume that may be empty.
        with suppress(OSError):  # opening the broker reports it
            if (data := process.config.data) and Path(data).is_symlink():
                Path(os.path.realpath(data)).mkdir(0o700)
        self._ports: Ports = {}
        """The ports that each service had when it was last open."""
        main = process.config.listeners[0]
        if previous and main.port in {0, *previous["ports"].get(main.name, ())}:
            self._ports = previous["ports"]
            process.config = with_previous_ports(process.config, self._ports)
        self._plugins = NodePlugins(process, self._directory, self._ports, previous)
        self._is_stop_requested = False
        self.waiting_for_exit = []
        self._busy = asyncio.Lock()
        self._has_implicit_guest = True
        self._operations: dict[str, Callable[[Request], Awaitable[object]]] = {
            "authenticate": self._authenticate,
            "change_plugins": self._change_plugins,
            "describe": self._describe,
            "find_file": self._find_file,
            "list_subscriptions": self._list_subscriptions,
            "materialize_guest": self._materialize_guest,
            "reset": self._reset,
            "start_app": self._start_app,
            "stop": self._stop,
            "stop_app": self._stop_app,
            **NodeSettings(process).operations,
        }

    def close(self) -> None:
        """Release the node's name."""
        self._name_lock.release()

    def load_state(self) -> None:
        """Restore the state of a restarted in-memory broker. Raises `OptionError`."""
        broker, saved = self._process.broker, self._directory.stopped_state
        if self._previous is None or broker.directory is not None:
            return
        if not saved.exists():
            logger.warning(
                "the node starts empty, because it ran in memory and did not shut down cleanly; "
                "with --data, its state survives a kill"
            )
            return
        from .stopped_state import load  # noqa: PLC0415 -- takes 50 ms

        try:
            load(broker, saved)
        except (LogError, OSError) as error:
            raise OptionError(f"cannot read the node's state in {saved}: {error}") from None

    def save_state(self) -> None:
        """Save an in-memory broker that `rabbitmq-server` may start again. Raises `OptionError`."""
        if not self._must_save_state():
            return
        from .stopped_state import save  # noqa: PLC0415 -- takes 50 ms

        try:
            save(self._process.broker, self._directory.stopped_state)
        except (LogError, OSError) as error:
            raise OptionError(f"cannot save the node's state for a restart: {error}") from None

    def _must_save_state(self) -> bool:
        broker, has_parent = self._process.broker, self._process.config.parent_pid is not None
        may_restart = self._directory.options.exists() if has_parent else self._is_stop_requested
        return may_restart and broker.directory is None and not broker.closed

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Open the broker's ports, and accept the tools until the context exits."""
        self._endpoint = Endpoint(self._directory.path, self._perform, self._running_broker)
        self.waiting_for_exit = self._endpoint.waiting_for_exit
        with reserving_automatic_ports():  # `start_app` must find them free after `stop_app`
            try:
                await self._start()
                yield
            finally:
                self._endpoint.close()
                await self._busy.acquire()  # finish the current operation, and begin no other

    async def _start(self) -> None:
        # A tool may be called as soon as the AMQP port is open. It then waits for this lock.
        async with self._busy:
            try:
                await self._endpoint.open()
            except OSError as error:
                raise self._unusable(error) from None
            await self._process.listen()
            await self._plugins.start()
            self._remember_ports()
            # Only now, so that the state survives a start that fails.
            shutil.rmtree(self._directory.stopped_state, ignore_errors=True)

    def _unusable(self, error: OSError) -> OptionError:
        ctl_dir = self._process.config.ctl_dir
        return OptionError(f"--ctl-dir {ctl_dir} cannot be used: {error.strerror or error}")

    def _running_broker(self) -> Broker | None:
        return None if self._process.server is None else self._process.broker

    async def _perform(self, request: Request) -> Request:
        async with self._busy:
            try:
                return {"result": await self._operations[request["operation"]](request)}
            except (MiniBrokerError, OSError, OptionError) as error:
                logger.error("%s failed: %s", request["operation"], error)  # noqa: TRY400 -- no traceback
                return {"error": str(error)}

    def _remember_ports(self) -> None:
        process = self._process
        self._ports |= ports_of(process.broker._listeners)
        if control := process.control_url:
            self._ports[CONTROL] = [urlsplit(control).port or 0]
        process.config = with_previous_ports(process.config, self._ports)
        # After `rabbitmqctl stop`, `rabbitmq-server` must start the same broker again.
        if process.config.parent_pid is not None:
            with suppress(OSError):
                self._save_options(process.config.parent_pid)

    def _save_options(self, parent: int) -> None:
        given, keys = self._process.given, ["config", *(each.key for each in OPTIONS)]
        content = PreviousRun(
            parent=parent,
            directory=str(Path.cwd()),
            given={key: given[key] for key in keys if given.get(key) is not None},
            variables=self._directory.options_of_variables(),
            environment=startup_variables(),
            ports=self._ports,
            plugins=sorted(self._plugins.enabled),
            disabled_plugins=sorted(self._plugins.disabled),
        )
        self._directory.options.unlink(missing_ok=True)
        create_file(self._directory.options, 0o600, json.dumps(content).encode())

    # -- Operations

    async def _describe(self, _: Request) -> object:
        server = self._process.server
        return {
            "name": self._directory.name,
            "pid": os.getpid(),
            "running": server is not None,
            "version": self._process.broker.profile.version,
            "port": self._process.config.listeners[0].port,
            "plugins": sorted(self._plugins.enabled),
            "plugins_without_port": self._plugins.without_port(),
        }

    async def _authenticate(self, request: Request) -> bool:
        password = request["password"].encode(errors="replace")
        return self._process.broker.users.verify(request["user"], password)

    async def _find_file(self, request: Request) -> str:
        """Return the local path for a path inside RabbitMQ's container."""
        path: str = request["path"]
        for directory in filter(None, (self._process.config.config_directory, Path.cwd())):
            path = Directory(directory).locate(path).as_posix()
        return path

    async def _list_subscriptions(self, _: Request) -> object:
        return subscriptions_of(self._process.broker._model)

    async def _materialize_guest(self, _: Request) -> None:
        """Make `guest` a regular user, which has no access to new vhosts and can be deleted."""
        self._process.broker.users.guest_returns = False
        self._process.broker._materialize_guest()

    async def _change_plugins(self, request: Request) -> bool:
        needs_restart = await self._plugins.change(set(request["enabled"]))
        if self._process.server is not None:
            self._remember_ports()
        self._process.write_ready_file()
        return needs_restart

    async def _stop(self, _: Request) -> bool:
        """Begin the shutdown, and return whether it includes `save_state`."""
        self._is_stop_requested = True
        self._process.stop("rabbitmqctl", {})
        return self._must_save_state()

    async def _stop_app(self, _: Request) -> None:
        if self._process.server is not None:
            logger.info("rabbitmqctl: stopping the application")
            self._has_implicit_guest = self._process.broker.users.implicit_guest
            await self._replace_broker(keep=True)

    async def _start_app(self, _: Request) -> None:
        process = self._process
        if process.server is not None:
            return
        try:
            prepare(process.broker, process.config)
            process.broker.users.implicit_guest &= self._has_implicit_guest
            await process.listen()
            process.write_ready_file()
        except OptionError:
            await self._replace_broker(keep=True)
            raise
        self._remember_ports()
        logger.info("Server startup complete")

    async def _reset(self, _: Request) -> None:
        if self._process.server is not None:
            raise OptionError("the application must be stopped first")
        logger.info("rabbitmqctl: deleting all data")
        self._has_implicit_guest = True
        await self._replace_broker(keep=False)

    async def _replace_broker(self, keep: bool) -> None:
        """Close the broker and open a new one. If that fails, the process shuts down."""
        await self._process.stop_listening()
        await self._endpoint.disconnect_http_clients()
        try:
            await asyncio.to_thread(self._reopen, keep)
        except (LogError, OSError, OptionError) as error:
            self._process.stop(f"cannot reopen the broker ({error})", {}, status=1)
            raise

    def _reopen(self, keep: bool) -> None:
        from ...snapshots import after_restart, apply, take  # noqa: PLC0415 -- takes 50 ms

        process, old = self._process, self._process.broker
        durable = after_restart(take(old)) if keep and old.directory is None else None
        process.close_broker()
        if not keep and old.directory is not None:
            _delete_log(Path(old.directory))
        process.open_broker()
        if durable is not None:
            apply(process.broker, durable)


def _delete_log(directory: Path) -> None:
    """Delete the append-only log of a data directory, and leave all other files."""
    with take_over(directory), DirectoryLock(directory):
        for file in list(directory.iterdir()):
            if is_segment(file.name) or is_checkpoint(file.name):
                file.unlink()
