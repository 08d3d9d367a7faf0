"""Translates the RabbitMQ service of a Compose file into options and a `Container`.

`project` finds and merges the files, which `documents` parses, and `section` reads their values.
`service` combines a service with its `images` and `dockerfile`, and `selection` finds the broker
and its init containers. `translation` builds the result with `ports`, `volumes` and `report`.
The package runs nothing and writes nothing.

Source: the Compose specification; Docker's Dockerfile reference.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from ...common.extras import install_command
from ..option_table import OptionError

if TYPE_CHECKING:
    from .translation import Translation


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add `--compose`, whose value is empty if no file is named, and `--compose-scripts`."""
    parser.add_argument(
        "--compose",
        action="append",
        nargs="?",
        const="",
        metavar="FILE",
        help="set the broker up like the RabbitMQ service of a Compose file; without FILE, find "
        "the file as Compose does; repeatable",
    )
    parser.add_argument(
        "--compose-scripts",
        action=argparse.BooleanOptionalAction,
        help="whether to run that service's command and its init containers' scripts on this "
        "machine, outside any container",
    )


def translate(given: Mapping[str, Any], environment: Mapping[str, str]) -> Translation:
    """Read the files of `--compose`, given the command-line values of `serve` or `run`.

    Raises:
        OptionError: A file is invalid or cannot be read, the service is ambiguous, or a script
            requires consent.
    """
    if find_spec("yaml") is None:
        raise OptionError(f"--compose requires PyYAML: {install_command('yaml')}")
    from .translation import translate_project  # noqa: PLC0415 -- slow to import

    try:
        return translate_project(given, environment)
    except OSError as error:
        raise OptionError(f"{error.filename} cannot be read: {error.strerror}") from None
