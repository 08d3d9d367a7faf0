"""Brings the broker of `minibroker run` up, with its `--copy` files and `--init` scripts."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from ...server.settings import OptionError
from ..options import is_own_file
from ..server_process import ServerHost
from .container import Container
from .container_files import ContainerFiles
from .init_script import InitScript
from .run_broker import RunBroker, report


@contextmanager
def running_broker(
    server: ServerHost, given: Mapping[str, Any], container: Container, is_repeat: bool = False
) -> Iterator[dict[str, str]]:
    """Set the broker up, and yield the environment of its clients.

    Raises:
        OptionError: An option is invalid, or a script has failed.
        StartupError: The broker did not start.
    """
    with ExitStack() as stack:
        broker = RunBroker(server, given, is_repeat)
        stack.callback(broker.report_problems)
        if container != Container():
            try:
                _run_scripts(_prepare_scripts(broker, container, server.tools), broker, stack)
            except OSError as error:
                raise OptionError(f"the set-up failed: {error}") from None
        broker.ensure_running()
        yield broker.environment(os.environ)


def _prepare_scripts(broker: RunBroker, container: Container, tools: Path) -> list[InitScript]:
    """Create the container's files, and make the broker read them if a script may change them."""
    given = broker.given
    files = ContainerFiles(tools.with_name("container"), tools, container)
    config = given["config"] or os.environ.get("MINIBROKER_CONFIG")
    is_toml = bool(config) and is_own_file(str(config))
    private = files.populate(Path(config).expanduser() if config and not is_toml else None)
    scripts = [InitScript(each, files) for each in container.scripts]
    if container.mounts or container.host_names or any(each.is_for_container for each in scripts):
        given["config"] = config if is_toml else str(private)
        names = [name for name in os.environ if name.startswith("RABBITMQ_")]
        broker.inherited |= dict(
            files.relocate(f"{name}={os.environ[name]}").split("=", 1) for name in names
        )
    return scripts


def _run_scripts(scripts: list[InitScript], broker: RunBroker, stack: ExitStack) -> None:
    """Run the scripts. Until one starts the server, they run without it, as a build step does."""
    first = next((index for index, each in enumerate(scripts) if each.starts_server), 0)
    for index, script in enumerate(scripts):
        if index >= first and not script.starts_server:
            broker.ensure_running()
        stack.enter_context(script.running(broker.environment(broker.inherited), broker.is_repeat))
        script.wait(broker.poll, report)
