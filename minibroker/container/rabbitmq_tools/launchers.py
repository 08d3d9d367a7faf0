"""Writes the executable files that start the tools."""

from __future__ import annotations

import os
import shlex
import shutil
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
    nodes = str((ctl_dir or directory).absolute())
    _write_script(directory / SCRIPT, "main", f"sys.argv[1], sys.argv[2:], {nodes!a}, {parent_pid}")
    for tool in TOOLS:
        if sys.platform == "win32":  # pragma: no cover -- Windows
            python, options = sys.executable.replace("%", "%%"), " ".join(PYTHON_OPTIONS)
            line = f'@"{python}" {options} "%~dp0{SCRIPT}" {tool} %*\n'
            (directory / f"{tool}.bat").write_text(line, encoding="oem")
        else:
            _write_launcher(directory / tool, tool_command(directory, tool))


def install_wrappers(directory: Path) -> list[str]:
    """Write the wrappers of `network_tools` into a new directory, and return their names."""
    directory.mkdir()
    script = directory / "minibroker-wrappers.py"
    _write_script(script, "network_tools", "sys.argv[1], sys.argv[2], sys.argv[3:]")
    programs = {name: shutil.which(name) or "" for name in ("curl", "wget", "nc")}
    names = [name for name in programs if (programs[name] or name == "nc") and os.name != "nt"]
    for name in names:
        command = [sys.executable, *PYTHON_OPTIONS, str(script), name, programs[name]]
        _write_launcher(directory / name, command)
    return names


def _write_script(script: Path, module: str, arguments: str) -> None:
    search_path = [str(Path(each).absolute()) for each in sys.path]
    script.write_text(
        "import sys\n"
        f"sys.path[:] = {search_path!a}\n"
        f"from {__package__}.{module} import main\n"
        f"sys.exit(main({arguments}))\n",
        encoding="ascii",
    )


def _write_launcher(file: Path, command: list[str]) -> None:
    file.write_bytes(os.fsencode(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n'))
    file.chmod(0o755)
