"""Brings a broker up with a container's files, variables and scripts."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from ...node.container_view import BROKER_FILE
from ...node.option_error import OptionError
from ...node.options import collect, own_content
from ..description import CONFIG, Container, Script
from ..server_process import ServerHost
from .container_files import DATA
from .init_script import InitScript
from .local_container import HOST_VARIABLES, LocalContainer
from .run_broker import RunBroker

_MANAGEMENT_URL = "RABBITMQ_MANAGEMENT_URL"
"""The variable in which a downloaded `rabbitmqadmin` finds its default port."""


@contextmanager
def running_broker(
    server: ServerHost, given: Mapping[str, Any], container: Container, is_repeat: bool = False
) -> Iterator[dict[str, str]]:
    """Set the broker of `minibroker run` up, and yield the environment of its clients.

    Raises:
        OptionError: An option is invalid, or a script has failed.
        StartupError: The broker did not start.
    """
    with ExitStack() as stack:
        broker = RunBroker(server, given, is_repeat)
        stack.callback(broker.report_problems)
        Setup(server, broker, container).run(stack)
        yield broker.environment(os.environ)


def own_config_file(given: Mapping[str, Any]) -> str | None:
    """Return `--config` if it is MiniBroker's TOML file. Raises `OptionError` or `OSError`."""
    config = given["config"] or os.environ.get("MINIBROKER_CONFIG")
    return config if config and own_content(config) is not None else None


class Setup:
    """Starts a broker and runs a container's scripts."""

    def __init__(self, server: ServerHost, broker: RunBroker, container: Container) -> None:
        self._server, self._broker, self._container = server, broker, container
        self._main: LocalContainer | None = None
        """RabbitMQ's container. `None` if the scripts were written for the host."""
        self._reported: set[str] = set()
        self.on_failure: Callable[[OptionError], None] | None = None
        """If set, receives the failure of a script that leaves the broker running."""

    def run(self, stack: ExitStack) -> None:
        """Return when the broker is ready. The stack stops the scripts' remaining processes.

        Raises:
            OptionError: An option is invalid, or a script has failed.
            StartupError: The broker did not start.
        """
        if self._container != Container():
            try:
                self._run_scripts(self._prepare(), stack)
            except OSError as error:
                raise OptionError(f"the set-up failed: {error}") from None
        self._broker.ensure_running()

    def refresh_files(self) -> None:
        """Pass changes of the mounted files on to the broker's container. Raises `OSError`."""
        if self._main is not None:
            self._main.files.refresh()

    def _report_once(self, text: str) -> None:
        if text not in self._reported and not self._broker.is_repeat:
            self._reported.add(text)
            self._broker.report(text)

    def _prepare(self) -> list[InitScript | Script]:
        """Create the container's files, and make the broker read them if they may differ."""
        broker, container, server = self._broker, self._container, self._server
        main = LocalContainer(container, server, server.tools / BROKER_FILE, self._report_once)
        toml = own_config_file(broker.given)
        name = broker.given["config"] or os.environ.get("MINIBROKER_CONFIG")
        config = Path(name).expanduser() if name and not toml else None
        main.populate(config)
        scripts = [it if it.role == "client" else InitScript(it, main) for it in container.scripts]
        is_described = container != Container(scripts=container.scripts)
        if is_described or any(isinstance(it, Script) or it.is_for_container for it in scripts):
            self._main = main
            file = "" if config is None or config.is_dir() else config.name
            broker.given["config"] = toml or str(main.files.local(CONFIG) / file)
            broker.inherited = main.broker_environment()
            broker.before_start = self._before_start
            main.publish()
            if any(isinstance(each, InitScript) and each.starts_server for each in scripts):
                self._record_ports(main, broker.inherited)  # a script may already wait for a port
        else:
            main.files.forget_scripts()
        return scripts

    def _before_start(self, environment: Mapping[str, str]) -> Mapping[str, str]:
        """Return the broker's environment, and record the ports that the container would have."""
        assert self._main is not None
        if any(each.role == "main" for each in self._container.scripts):
            environment = {
                **{name: it for name, it in environment.items() if not _is_for_host(name)},
                **{name: it for name, it in self._broker.inherited.items() if _is_for_host(name)},
            }
        self._record_ports(self._main, environment)
        return environment

    def _record_ports(self, main: LocalContainer, environment: Mapping[str, str]) -> None:
        main.view.listeners += _configured_ports(self._broker.given, environment)
        main.publish()

    def _run_scripts(self, scripts: Sequence[InitScript | Script], stack: ExitStack) -> None:
        """Run the scripts. Until one starts the server, they run without it, like build steps."""
        starts = [isinstance(each, InitScript) and each.starts_server for each in scripts]
        first = starts.index(True) if any(starts) else -1
        early = [each for each in scripts[: first + 1] if isinstance(each, InitScript)]
        for script in early:
            self._run_script(script, stack)
        for number, each in enumerate(scripts, 1):
            if each not in early:
                if not starts[number - 1]:
                    self._broker.ensure_running()
                script = each if isinstance(each, InitScript) else self._client(each, number)
                self._run_script(script, stack)

    def _client(self, script: Script, number: int) -> InitScript:
        """Create an init container. The broker is running, so its ports are known."""
        assert self._main is not None
        own = self._container
        container = Container(
            [*script.mounts], script.variables, own.host_names, [], own.is_complete
        )
        view_file = self._server.tools / f"client{number}.json"
        client = LocalContainer(container, self._server, view_file, self._report_once)
        client.view.listeners = self._main.view.listeners
        client.populate()
        client.publish()
        return InitScript(script, client)

    def _run_script(self, script: InitScript, stack: ExitStack) -> None:
        broker, container = self._broker, script.container
        base = os.environ if self._main is None else container.script_environment()
        environment = broker.environment(base)
        if script.role != "init":
            # A container's script has its own meaning for names such as RABBITMQ_PORT.
            url = {name: environment[name] for name in environment.keys() & {_MANAGEMENT_URL}}
            home = container.folder(DATA if script.role == "main" else "/root")
            environment = self._server.with_tools({**url, **base, "HOME": str(home)})
        stack.enter_context(script.running(environment, broker.is_repeat))
        try:
            script.wait(broker.poll, broker.report)
        except OptionError as error:
            if self.on_failure is None or self._server.ready() is None:
                raise
            self.on_failure(error)


def _configured_ports(
    given: Mapping[str, Any], environment: Mapping[str, str]
) -> list[tuple[int, str, int]]:
    """Return the ports without `--map-port`, in the form of `ContainerView.listeners`."""
    ports: dict[str, list[int]] = {}
    with suppress(OptionError):  # the start reports it
        for each in collect({**given, "map_port": []}, environment).listeners:
            if not each.unix and each.port not in ports.setdefault(each.name, []):
                ports[each.name].append(each.port)
    return [(it, name, index) for name in ports for index, it in enumerate(ports[name]) if it]


def _is_for_host(name: str) -> bool:
    return name.startswith("PYTHON") or HOST_VARIABLES.fullmatch(name) is not None
