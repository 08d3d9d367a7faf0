"""The `--app` commands of `minibroker run`: their options, and a run without exploration."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

from ...common.safe_text import safe_message
from ...container.rabbitmq_tools.client import NodeClient
from ...container.rabbitmq_tools.errors import Failure
from ...container.rabbitmq_tools.nodes import NodeDirectory
from ...container.setup.run_broker import report
from ...node.listener_options import MAX_PORT
from ...node.option_error import OptionError
from ...processes.addresses import Subscriptions
from ...processes.group import Command, ProcessGroup, describe_exit
from ...processes.readiness import Readiness

SHOWN_LINES = 200


class Application(NamedTuple):
    """One `--app`, with its `--wait-for` values."""

    line: str
    conditions: tuple[str, ...] = ()

    @property
    def readiness(self) -> Readiness:
        """The condition for starting the next application, or the command."""
        ports = {each: port for each in self.conditions if (port := _port_in(each))}
        queues = [each for each in self.conditions if each not in ports]
        return Readiness(queues, list(ports.values()), on_delay=self._report_delay)

    def _report_delay(self, text: str) -> None:
        report(text if self.conditions else f"{text}; --wait-for selects another condition")


def _port_in(condition: str) -> int | None:
    number = condition.removeprefix(":")
    return int(number) if number.isdecimal() and 0 < int(number) <= MAX_PORT else None


class AddApplication(argparse.Action):
    """The action of `--app`."""

    def __call__(self, _: Any, namespace: Any, values: Any, __: Any = None) -> None:  # pyright: ignore[reportIncompatibleMethodOverride]  # unused names
        """Append an application."""
        if not values.strip():
            raise argparse.ArgumentError(self, "a command is required, such as 'node worker.js'")
        namespace.app = [*namespace.app, Application(values)]


class AddCondition(argparse.Action):
    """The action of `--wait-for`."""

    def __call__(self, _: Any, namespace: Any, values: Any, __: Any = None) -> None:  # pyright: ignore[reportIncompatibleMethodOverride]  # unused names
        """Add a condition to the last application."""
        if not namespace.app:
            raise argparse.ArgumentError(self, "it must follow the --app to which it applies")
        if not values or (values.startswith(":") and not _port_in(values)):
            raise argparse.ArgumentError(self, "a queue name or a port such as :8000 is required")
        *others, last = namespace.app
        namespace.app = [*others, last._replace(conditions=(*last.conditions, values))]


def report_with_output(text: str) -> None:
    """Print a line of `minibroker run`, and any further lines as a program has written them."""
    first, _, rest = text.partition("\n")
    print(f"minibroker run: {safe_message(first)}", *rest.splitlines(), sep="\n", file=sys.stderr)


def show_output(commands: Iterable[Command], lines: int | None = SHOWN_LINES) -> None:
    """Print the end of the output of each command that has any."""
    for each in commands:
        if output := each.output(lines):
            report_with_output(f"output of {each}:\n{output}")


def run_beside(
    run: Callable[[], int],
    given: Mapping[str, Any],
    environment: Mapping[str, str],
    node: NodeDirectory,
) -> int:
    """Start the applications in order, call `run`, stop them, and return the exit status.

    Raises:
        NotReady: An application did not start.
        OptionError: The broker has stopped in the meantime.
    """

    def subscriptions() -> Subscriptions:
        try:
            return list(NodeClient(node, None).perform("list_subscriptions"))
        except Failure as error:
            raise OptionError(f"the broker stopped while an --app was starting: {error}") from None

    groups = []
    with ExitStack() as stack:
        for application in given["app"]:
            command = stack.enter_context(closing(Command(application.line, environment)))
            groups.append(group := ProcessGroup(command))
            stack.callback(group.stop)
            application.readiness.wait(group, subscriptions)
        status = run()
        failed = {each.command: code for each in groups if (code := each.leader.poll())}
    if status or failed:
        show_output(each.command for each in groups)
    for command, code in failed.items():
        report(f"the application {command} {describe_exit(code)}")
    return status or int(bool(failed))
