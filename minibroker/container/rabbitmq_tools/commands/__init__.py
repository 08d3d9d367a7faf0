"""The commands of each tool. Standard output and exit statuses are those of RabbitMQ 4.2."""

from __future__ import annotations

from ..command import Command
from . import checks, lifecycle, lists, plugins, policies, settings, status, topology, users

__all__ = ["COMMANDS"]


def _by_name(*commands: Command) -> dict[str, Command]:
    return {command.name: command for command in commands}


_SHARED = (*lists.COMMANDS, *status.COMMANDS)
COMMANDS = {
    "rabbitmqctl": _by_name(
        *_SHARED,
        *lifecycle.COMMANDS,
        *policies.COMMANDS,
        *settings.COMMANDS,
        *topology.COMMANDS,
        *checks.CTL_COMMANDS,
        *users.COMMANDS,
    ),
    "rabbitmq-diagnostics": _by_name(*_SHARED, *checks.COMMANDS),
    "rabbitmq-plugins": _by_name(*plugins.COMMANDS),
}
