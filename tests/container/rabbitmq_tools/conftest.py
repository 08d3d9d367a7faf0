"""Fixtures: the tools in this process, and brokers in processes of their own."""

from __future__ import annotations

import json
import os
import shlex
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from typing import NamedTuple

import pytest

from minibroker.container.rabbitmq_tools.main import main
from minibroker.container.rabbitmqadmin.main import main as rabbitmqadmin

from ...support.servers.serve import ServeProcess

TOOLS = {
    "admin": "rabbitmqadmin",
    "diagnostics": "rabbitmq-diagnostics",
    "plugins": "rabbitmq-plugins",
}


class Result(NamedTuple):
    status: int
    out: str
    err: str


def run_admin(*words: str) -> Result:
    """Run `rabbitmqadmin` as its download does, without a node directory."""
    out, err = StringIO(), StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        status = rabbitmqadmin(words)
    return Result(status, out.getvalue(), err.getvalue())


class Tools:
    """Runs command lines. They are for `rabbitmqctl`, unless they begin with a key of `TOOLS`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self._stack = stack

    def serve(self, *options: str, **variables: str) -> ServeProcess:
        served = ServeProcess("--ctl-dir", str(self.directory), *options, **variables)
        self._stack.enter_context(served)
        assert served.port, served.wait_for_exit()
        return served

    def run(self, line: str) -> Result:
        words, out, err = shlex.split(line), StringIO(), StringIO()
        tool = TOOLS[words.pop(0)] if words and words[0] in TOOLS else "rabbitmqctl"
        with redirect_stdout(out), redirect_stderr(err):
            status = main(tool, words, str(self.directory))
        return Result(status, out.getvalue(), err.getvalue())

    def ok(self, *lines: str) -> str:
        """Run commands that must succeed, and return the output of the last one."""
        output = ""
        for line in lines:
            status, output, error = self.run(line)
            assert (status, error) == (0, ""), line
        return output

    def rows(self, line: str) -> list[str]:
        return self.ok(f"{line} --silent").splitlines()

    def ports(self) -> dict[str, int]:
        """Return the port of each protocol."""
        listeners = json.loads(self.ok("diagnostics listeners --formatter json"))["listeners"]
        return {each["protocol"]: each["port"] for each in listeners}


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("RABBITMQ_", "RABBITMQADMIN_")):
            monkeypatch.delenv(name)


@pytest.fixture
def tools(tmp_path):
    with ExitStack() as stack:
        yield Tools(tmp_path / "ctl", stack)
