"""The examples in the latest release's manual run on today's code, or name their upgrade step."""

import subprocess
import tomllib
from pathlib import Path

import pytest

from ..docs.manual import read
from ..docs.test_python_blocks import example_environment  # noqa: F401 -- a fixture
from ..support.releases import LATEST, ROOT, archive_of
from .examples import examples_in, run_imports

pytest_plugins = ["pytester"]

PATHS = "README.md", "docs", "examples", "minibroker", "client"
EXCEPTIONS = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text(encoding="utf-8"))


def has_examples(name):
    return name.endswith((".md", ".py")) or name.startswith("examples/")


def released_files():
    archive = archive_of(LATEST, *PATHS)
    names = (each.filename for each in archive.infolist() if not each.is_dir())
    return {name: archive.read(name).decode() for name in names if has_examples(name)}


def current_files():
    names = subprocess.check_output(["git", "ls-files", *PATHS], cwd=ROOT, text=True).splitlines()
    return {name: read(name) for name in names if has_examples(name) and (ROOT / name).is_file()}


RELEASED = list(examples_in(released_files()))
TESTED_ELSEWHERE = [
    (each.function, each.content)
    for each in examples_in(current_files())
    if each.function is not run_imports
]
"""The examples of today's manual, which `tests/docs` and `tests/examples` run on each change."""


def marks_of(example):
    if example.id in EXCEPTIONS:
        return pytest.mark.xfail(reason=EXCEPTIONS[example.id], strict=True)
    return pytest.mark.full if (example.function, example.content) in TESTED_ELSEWHERE else ()


@pytest.mark.usefixtures("example_environment")
@pytest.mark.parametrize(
    "example", [pytest.param(each, id=each.id, marks=marks_of(each)) for each in RELEASED]
)
def test_a_released_example_runs(example, request):
    example.run(request)


def test_each_exception_names_an_example_and_quotes_its_upgrade_step():
    ids = [each.id for each in RELEASED]
    notes = " ".join((read("docs/upgrading.md") + read("docs/changelog.md")).split())
    assert [name for name in EXCEPTIONS if ids.count(name) != 1] == []
    assert [step for step in EXCEPTIONS.values() if not step or step not in notes] == []
