"""Writes the executable files that start the tools."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

TOOLS = (
    "rabbitmqctl",
    "rabbitmq-diagnostics",
    "rabbitmq-plugins",
    "rabbitmq-server",
    "rabbitmqadmin",
)
SCRIPT = "minibroker-tools.py"
"""The Python file that all launchers run."""
PYTHON_OPTIONS = ("-E", "-P")
"""The caller's `PYTHON*` variables may be meant for another interpreter, so they are ignored."""


def tool_command(directory: Path, tool: str) -> list[str]:
    """Return the command that runs a tool installed in `directory`, bypassing its launcher.

    On Windows the launcher is a batch file, and cmd.exe would interpret `^`, `|`, `&` and `%` in
    its arguments.
    """
    return [sys.executable, *PYTHON_OPTIONS, str(directory / SCRIPT), tool]


def install(directory: Path, parent_pid: int | None = None, *, ctl_dir: Path | None = None) -> None:
    """Write the launchers into a directory. They depend on no environment variable.

    Args:
        directory: The directory for the launchers, which is created if necessary.
        parent_pid: A broker that `rabbitmq-server` starts exits when this process does.
        ctl_dir: The `--ctl-dir` of the brokers that the tools manage. Defaults to `directory`.

    Raises:
        OSError: The directory cannot be written.
    """
    directory = directory.absolute()
    directory.mkdir(parents=True, exist_ok=True)
    search_path = [str(Path(each).absolute()) for each in sys.path]
    nodes = str((ctl_dir or directory).absolute())
    script = directory / SCRIPT
    script.write_text(
        "import sys\n"
        f"sys.path[:] = {search_path!a}\n"
        f"from {__package__}.main import main\n"
        f"sys.exit(main(sys.argv[1], sys.argv[2:], {nodes!a}, {parent_pid}))\n",
        encoding="ascii",
    )
    for tool in TOOLS:
        if sys.platform == "win32":  # pragma: no cover -- Windows
            python, options = sys.executable.replace("%", "%%"), " ".join(PYTHON_OPTIONS)
            line = f'@"{python}" {options} "%~dp0{SCRIPT}" {tool} %*\n'
            (directory / f"{tool}.bat").write_text(line, encoding="oem")
        else:
            command = shlex.join(tool_command(directory, tool))
            (directory / tool).write_bytes(os.fsencode(f'#!/bin/sh\nexec {command} "$@"\n'))
            (directory / tool).chmod(0o755)
