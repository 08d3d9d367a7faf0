"""The programs in the manuals of earlier releases, and their examples, run on today's code."""

from __future__ import annotations

import subprocess
import sys

import pytest

from minibroker.cli import make_parser
from minibroker.node.options import collect
from minibroker.storage.segments.segment import VERSION

from ..docs.test_commands import TOML, commands
from ..docs.test_docstring_examples import examples_in
from ..docs.test_pytest_blocks import run_suites
from ..docs.test_python_blocks import blocks_of, pages, run
from ..examples.test_orders import EXPECTED_OUTPUT
from ..examples.test_projects import run_tests
from ..support.installed import require_module
from ..support.releases import LATEST, MANUAL, RELEASES, ROOT, archive_of
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT

pytest_plugins = ["pytester"]


def files_of(suffix, *paths):
    """Yield the release, name and text of each released file whose name ends with `suffix`."""
    for release in RELEASES:
        archive = archive_of(release, *paths)
        for name in archive.namelist():
            if name.endswith(suffix):
                yield release, name, archive.read(name).decode()


def case(release, name, *values, is_repeat=False):
    marks = () if release == LATEST and not is_repeat else pytest.mark.full
    return pytest.param(*values, id=f"{release}-{name}", marks=marks)


def project_case(release, folder):
    """Return the case for a project. If it has not changed, `tests/docs` runs it on each change."""
    archive = archive_of(release, *MANUAL)
    today = {
        name: ROOT / name.replace("docs/examples/", "examples/projects/")
        for name in archive.namelist()
        if name.startswith(f"{folder}/") and not name.endswith(("/", ".md"))
    }
    is_repeat = all(
        path.is_file() and path.read_bytes() == archive.read(name) for name, path in today.items()
    )
    return case(release, folder.rpartition("/")[2], release, folder, is_repeat=is_repeat)


def accepting_this_format(text):
    """Let the example reader of the log format read today's version, which it rightly rejects."""
    return text.replace("version in (1, 2, 3, 4)", f"version <= {VERSION}")


def killing_beat(text):
    """Make an example kill beat, because py-amqp deadlocks if SIGTERM interrupts its publish."""
    if "process.kill()" in text:
        return text
    assert "process.terminate()" in text
    stop = 'process.kill() if "beat" in arguments else process.terminate()'
    return text.replace("process.terminate()", stop)


BLOCKS = [
    *(
        case(release, f"{name}:{group[0].line}", group)
        for release, name, text in files_of(".md", *MANUAL)
        for group in blocks_of(name, accepting_this_format(text))
    ),
    *(
        case(release, group[0].page, group)
        for release, name, text in files_of(".py", "minibroker", "client")
        for group in examples_in(name, text)
    ),
]
PROJECTS = [
    project_case(release, name.rpartition("/")[0])
    for release, name, _ in files_of("/pyproject.toml", *MANUAL)
]


@pytest.mark.parametrize("group", BLOCKS)
def test_a_python_block_runs(group, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(group)


def test_the_tests_in_the_manual_pass(manual, pytester, monkeypatch):
    run_suites(manual, pytester, monkeypatch)


def test_the_commands_and_the_server_configuration_are_valid(manual, tmp_path):
    text = "\n".join(each.read_text(encoding="utf-8") for each in pages(manual))
    parser, found = make_parser(), list(commands(text))
    assert len(found) > 20
    for words in found:
        parser.parse_args(words)  # exits on a usage error
    (configuration,) = TOML.findall(text)
    (tmp_path / "broker.toml").write_text(configuration, encoding="utf-8")
    assert collect({"config": str(tmp_path / "broker.toml")}, {}).accounts


@pytest.mark.parametrize(("release", "folder"), PROJECTS)
def test_the_tests_of_an_example_project_pass(release, folder, tmp_path):
    archive_of(release, folder).extractall(tmp_path)
    for file in tmp_path.glob("**/celery-directory/test_notes.py"):
        file.write_text(killing_beat(file.read_text(encoding="utf-8")), encoding="utf-8")
    run_tests(tmp_path / folder)


def test_the_example_programs_load_and_the_shop_prints_its_orders(manual):
    require_module("fastapi")
    modules = {each.stem for each in (manual / "examples").glob("*.py")}
    names = ", ".join(sorted(modules - {"job_status"}))  # it needs arguments and a job queue
    for arguments, expected in [
        (["-c", f"import {names}"], ""),
        (["orders.py", "memory://"], EXPECTED_OUTPUT),
    ]:
        done = subprocess.run(
            [sys.executable, *arguments], cwd=manual / "examples", env=environment(),
            capture_output=True, text=True, timeout=TIMEOUT, check=False,
        )  # fmt: skip
        assert (done.stdout, done.returncode) == (expected, 0), done.stderr
