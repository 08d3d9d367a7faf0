"""Finds the examples in one version of the manual, and the way to run each on today's code."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import astuple, dataclass
from pathlib import Path

from minibroker.cli import make_parser
from minibroker.node.options import collect

from ..client.backends.test_howto import run_contract_tests
from ..docs import manual, test_docstring_examples
from ..docs.test_commands import TOML, commands_in
from ..docs.test_pytest_blocks import run_suites, suite_of
from ..docs.test_python_blocks import blocks_of, run, run_on_servers, servers_of
from ..docs.test_shell_blocks import is_script, run_page
from ..examples.test_orders import EXPECTED_OUTPUT
from ..examples.test_projects import run_tests
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT

HOWTO = "docs/backends/writing-a-transport.md"
PROJECT = re.compile(r"(examples/projects/[^/]+)/pyproject\.toml")
DECLARE_THROUGH_WRAPPER = """
import logging, sys
from minibroker import Broker
from minibroker_client import Connection
from minibroker_client.transport import register

logging.basicConfig(level="INFO", stream=sys.stdout)
register("logged", "howto_logged")
with Broker() as broker, broker.listen(port=0) as server:
    with Connection(server.url.replace("amqp://", "logged://")) as connection:
        connection.SimpleQueue("jobs").put("work")
"""


@dataclass(slots=True)
class Example:
    """An example, or several that depend on each other."""

    id: str
    content: object
    """Everything that decides the outcome. It is equal for an example that has only moved."""
    function: Callable[..., None]
    arguments: tuple = ()

    def run(self, request) -> None:
        """Run the example in the working directory, which must be empty."""
        self.function(request, self.content, *self.arguments)


def examples_in(files: dict[str, str]) -> Iterator[Example]:
    """Yield the examples of the manual and the docstrings, given each file's text by its path."""
    for name, text in files.items():
        if name.endswith(".md") and not name.startswith(("minibroker/", "client/")):
            yield from _in_page(name, text)
        elif name.endswith(".py") and name.startswith(("minibroker/", "client/")):
            for index, group in enumerate(test_docstring_examples.examples_in(name, text)):
                yield _of_group(f"{name}:{index + 1}", group)
        elif project := PROJECT.fullmatch(name):
            yield Example(project[1], _files_in(project[1], files), _run_project)
        elif name == "examples/orders.py":
            yield Example(name, text, _run_orders)
        elif re.fullmatch(r"examples/(?!projects/).*\.py", name):
            yield Example(name, text, run_imports)
    driver, usage, *_, wrapper = (
        each.text for each in manual.examples_in(files[HOWTO]) if each.language == "python"
    )
    yield Example(f"{HOWTO}:driver", (driver, usage), _run_driver)
    yield Example(f"{HOWTO}:wrapper", wrapper, _run_wrapper)


def _in_page(page: str, text: str) -> Iterator[Example]:
    for group in blocks_of(page, text):
        if any(block.run for block in group):
            yield _of_group(f"{page}:{group[0].line}", group)
    blocks = manual.examples_in(text)
    for block in blocks:
        needs_its_test = block.file or block.marked("tested by") or block.marked("not run")
        if block.language == "python" and needs_its_test:
            yield Example(f"{page}:{block.line}", block.text, run_imports)
        elif block.language in ("sh", "bash", "console") and any(commands_in(block.text)):
            yield Example(f"{page}:{block.line}", block.text, _parse_commands)
    if manual.is_guide(page) and any(map(is_script, blocks)):
        content = [astuple(each)[1:] for each in blocks if each.file or is_script(each)]
        yield Example(f"{page}:shell", content, _run_shell_blocks, (blocks,))
    for configuration in TOML.findall(text):
        yield Example(f"{page}:broker.toml", configuration, _read_configuration)


def _of_group(name: str, group) -> Example:
    content = [(each.run, each.served, each.servers, each.code) for each in group]
    return Example(name, content, _run_python_blocks, (group,))


def _files_in(folder: str, files: dict[str, str]) -> dict[str, str]:
    return {
        name.removeprefix(f"{folder}/"): text
        for name, text in files.items()
        if name.startswith(f"{folder}/") and not name.endswith(".md")
    }


def _python(*arguments: str) -> str:
    done = subprocess.run(
        [sys.executable, *arguments], env=environment(), stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def _run_python_blocks(request, _content, group) -> None:
    fixture = request.getfixturevalue
    if servers_of(group):
        run_on_servers(group, fixture("tmp_path_factory"), fixture("monkeypatch"))
    else:
        run(group)
    if suite := suite_of(group):
        run_suites({"test_example": suite}, fixture("pytester"), fixture("monkeypatch"))


def run_imports(_request, code: str) -> None:
    """Run only the statements that import from MiniBroker, for code that needs its own test."""
    for node in ast.walk(ast.parse(code)):
        is_import = isinstance(node, ast.Import | ast.ImportFrom)
        if is_import and ast.unparse(node).split()[1].startswith("minibroker"):
            exec(ast.unparse(node), {})


def _parse_commands(_request, script: str) -> None:
    for words in commands_in(script):
        make_parser().parse_args(words)  # exits on a usage error


def _run_shell_blocks(_request, _content, blocks) -> None:
    run_page(blocks, Path.cwd())


def _read_configuration(_request, text: str) -> None:
    Path("broker.toml").write_text(text, encoding="utf-8")
    assert collect({"config": "broker.toml"}, {}).accounts


def _run_project(_request, files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")
    run_tests(Path.cwd())


def _run_orders(_request, code: str) -> None:
    assert _python("-c", code, "memory://") == EXPECTED_OUTPUT


def _run_driver(_request, blocks: tuple[str, str]) -> None:
    driver, usage = blocks
    Path("howto_sqlite.py").write_text(driver, encoding="utf-8")
    _python("-c", usage.replace("/tmp/queues.db", Path("queues.db").resolve().as_posix()))
    run_contract_tests(Path.cwd())


def _run_wrapper(_request, code: str) -> None:
    Path("howto_logged.py").write_text(code, encoding="utf-8")
    assert "QueueDeclareOk(queue='jobs'" in _python("-c", DECLARE_THROUGH_WRAPPER)
