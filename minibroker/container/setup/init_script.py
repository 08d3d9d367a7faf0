"""Runs a set-up script of a container or of `--init`, and detects when its work is done.

A container's script does not exit: it ends by running the server in the foreground, or with `wait`
or `tail -f`, and often does its work in a background job. The script therefore gets a session of
its own, and is done once every process in that session is only waiting.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path, PurePosixPath

from ...node.option_error import OptionError
from ...processes.group import guarding
from ...processes.stopping import stop_processes
from ...processes.table import Process, session_processes
from ..description import Script
from ..rabbitmq_tools.launchers import SCRIPT, TOOLS
from .local_container import LocalContainer

POLL_INTERVAL = 0.05
STABLE_POLLS = 4
"""Number of equal readings that prove a script idle. The process table is not read atomically."""
NOTICE_AFTER, TIMEOUT, STOP_TIMEOUT = 30.0, 600.0, 1.0
"""Seconds until the busy processes are named, until the script fails, and until SIGKILL."""
MAX_SCRIPT_SIZE = 1 << 20
_STARTS_SERVER = re.compile(
    r"""(?: ^ | [;&|({] | \b(?:then|else|do|exec|nohup|entrypoint\.sh)\b ) [ \t]*+
    (?:\w++=\S*+[ \t]++)*+ (?:/[\w./-]*/)? rabbitmq-server (?![^\s;&|>)])""",
    re.MULTILINE | re.VERBOSE,
)
_RUNS_ARGUMENTS = re.compile(r'(exec|entrypoint\.sh) +"?\$\{?@')
_SERVER = re.compile(rf"{re.escape(SCRIPT)} rabbitmq-server(?!.*-detached)")
_WAITS_FOREVER = re.compile(
    r"(\S*/)?(tail .*(?<= )(-\w*[fF]|--follow)|sleep (inf|[0-9]{4}|[0-9]+[hd])|tee\b|cat$)"
)
_SHELL = re.compile(r"(\S*/)?(a|ba|da|k|z)?sh")
_WAITS_FOR_CHILDREN = re.compile(r"(\S*/)?((a|ba|da|k|z)?sh|su|sudo|tini|dumb-init|make)( |$)")


def _text_of(path: str) -> str:
    """Return a script's text without its comment lines, or nothing if the path is no script."""
    with suppress(OSError, ValueError):
        if Path(path).is_file() and Path(path).stat().st_size <= MAX_SCRIPT_SIZE:
            return re.sub(r"(?m)^[ \t]*#.*", "", Path(path).read_text("utf-8", "replace"))
    return ""


class InitScript:
    """A script file or a shell command. Its output goes to standard error.

    Raises:
        OptionError: The script cannot be run.
        OSError: The script cannot be read or copied.
    """

    def __init__(self, script: Script, container: LocalContainer) -> None:
        self._name, self.role, self.container = script.name, script.role, container
        self._cleanup = ExitStack()
        self._has_seen_broker = False
        self.starts_server = script.role == "main"
        """Whether the script calls `rabbitmq-server`, so that the broker must not start earlier."""
        self.is_for_container = script.role != "init" or not isinstance(script.command, str)
        self._directory: Path | None = None
        self._command: str | list[str]
        self._file: Path | None = None
        """The script's file, if the command is one."""
        if script.directory is not None or script.role != "init":
            self._directory = container.folder(script.directory or "/")
        if not isinstance(script.command, str):
            self._command = self._relocated_words(script.command)
        elif script.role == "init":
            self._inspect(script.command)
        else:
            self._command = container.relocate(script.command)

    def _inspect(self, script: str) -> None:
        """Determine from a value of `--init` whether it is a file, and whether it is a server."""
        container = self.container
        self._command = command = container.relocate(script)
        is_file = os.name != "nt" and os.path.isfile(command)  # noqa: PTH113 -- `Path` raises for a long command
        text = _text_of(command) if is_file else script
        # An entry script gets the image's CMD as its arguments, and ends by running them.
        arguments = ["rabbitmq-server"] if is_file and _RUNS_ARGUMENTS.search(text) else []
        words = arguments if is_file else command.split()
        code = "\n".join([text, *map(_text_of, words)])
        is_passed_on = "rabbitmq-server" in words and _RUNS_ARGUMENTS.search(code)
        self.starts_server = bool(is_passed_on or _STARTS_SERVER.search(code))
        self.is_for_container = self.starts_server or container.is_mentioned(text)
        if is_file:
            path = Path(command).absolute()
            is_private = path.is_relative_to(container.files.root)
            self.is_for_container |= is_private
            if self.is_for_container and not is_private:
                path = container.files.copy_script(path)
            if path.is_relative_to(container.files.root):
                self._directory = self._directory or path.parent
            self._file, self._command = path, [*self._interpreter(path), str(path), *arguments]

    def _relocated_words(self, words: Sequence[str]) -> list[str]:
        relocate, result = self.container.relocate, []
        for index, word in enumerate(words):
            earlier = [PurePosixPath(each).name for each in words[:index]]
            is_code = any(map(_SHELL.fullmatch, earlier)) and re.fullmatch(r"-\w*c", earlier[-1])
            if is_code or not earlier:
                result.append(relocate(word))
            else:
                program = next((it for it in earlier if it in TOOLS), words[0])
                result.append(self.container.relocate_argument(program, words[index - 1], word))
        return result

    def _final_command(self, environment: Mapping[str, str]) -> str | list[str]:
        """Return the command. A file need not have the execute permission or a `#!` line."""
        command, container = self._command, self.container
        if self._file is not None:
            container.relocate_script(self._file)
        elif not isinstance(command, str):
            directory, path = self._directory or Path.cwd(), environment["PATH"]
            program = container.find_program(command[0], directory, path)
            if program is None:
                name = container.view.original(command[0])
                raise OptionError(
                    f"{self._name}: the program {name} does not exist on this machine"
                )
            container.relocate_script(program)
            if _SHELL.fullmatch(command[0]) and command[1:] and not command[1].startswith("-"):
                file = container.find_program(os.path.join(".", command[1]), directory, path)  # noqa: PTH118 -- `Path` drops the dot
                if file is not None:
                    self._interpreter(file)
                    container.relocate_script(file)
            command = [*self._interpreter(program), str(program), *command[1:]]
        return command

    def _interpreter(self, path: Path) -> list[str]:
        """Return the interpreter of a file, which may lack the execute permission."""
        with path.open("rb") as file:
            first = file.readline(1024)
        if b"\0" in first:
            return []
        words = os.fsdecode(first[2:]).split() if first.startswith(b"#!") else []
        words = words or [shutil.which("bash") or "/bin/sh"]
        if first.endswith(b"\r\n") and any(each.endswith("sh") for each in words):
            raise OptionError(f"{self._name}: a shell cannot run a file with CRLF line ends")
        return words

    @contextmanager
    def running(self, environment: Mapping[str, str], is_quiet: bool = False) -> Iterator[None]:
        """Start the script, and stop its processes when the context exits. Raises `OSError`."""
        command = self._final_command(environment)
        self.container.relocate_scripts()
        self._process = subprocess.Popen(
            command,
            shell=isinstance(command, str),
            cwd=self._directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL if is_quiet else 2,
            start_new_session=True,
        )
        self.container.server.scripts.append(self._process)
        with self._cleanup:
            if sys.platform == "win32":  # pragma: no cover -- Windows
                self._cleanup.callback(self._process.kill)
            else:
                self._cleanup.callback(self._stop)
                self._cleanup.enter_context(guarding(self._process.pid, "TERM"))
            yield

    def wait(self, is_broker_ready: Callable[[], bool], report: Callable[[str], None]) -> None:
        """Block until the script's work is done. Raises `OptionError` if it fails or never ends."""
        start, stable, is_reported = time.monotonic(), 0, False
        previous: list[Process] = []
        while True:
            if status := self._process.poll():
                raise OptionError(f"{self._name} failed with status {status}")
            processes = session_processes(self._process.pid)
            self._has_seen_broker |= (is_ready := is_broker_ready())
            busy = busy_processes(processes, is_ready)
            is_idle = not busy and (bool(processes) or status == 0)
            stable = stable + 1 if is_idle and processes == previous else 0
            if stable == STABLE_POLLS:
                if not processes:
                    self._cleanup.close()  # the session's ID may be reused from now on
                return
            previous, elapsed = processes, time.monotonic() - start
            # Only the programs are named, because their arguments may contain passwords.
            names = ", ".join(sorted({each.program for each in busy})) or "the script"
            if elapsed > TIMEOUT:
                raise OptionError(f"{self._name}: {names} still runs after {TIMEOUT:.0f} seconds")
            if elapsed > NOTICE_AFTER and not is_reported:
                report(f"{self._name} is not done yet; waiting for {names}")
                is_reported = True
            time.sleep(POLL_INTERVAL)

    def _stop(self) -> None:
        """Stop the script's processes, except `rabbitmq-server`, which exits with the broker."""
        stop_processes(self._leftovers, STOP_TIMEOUT, kill_timeout=STOP_TIMEOUT)
        self._process.poll()

    def _leftovers(self) -> set[int]:
        found = session_processes(self._process.pid)
        return {
            it.pid for it in found if not (self._has_seen_broker and _SERVER.search(it.command))
        }


def busy_processes(processes: Collection[Process], is_broker_ready: bool) -> list[Process]:
    """Return the processes of a script that may still change the broker."""
    parents = {each.parent for each in processes}

    def is_waiting(process: Process) -> bool:
        if _SERVER.search(process.command):
            return is_broker_ready
        waits = _WAITS_FOR_CHILDREN if process.pid in parents else _WAITS_FOREVER
        return waits.match(process.command) is not None

    return [each for each in processes if not (each.is_sleeping and is_waiting(each))]
