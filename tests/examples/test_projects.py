"""The projects in examples/projects: their tests pass, and the index lists each of them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from ..support.hanging import disable_watchdog
from ..support.installed import missing
from ..support.waiting import TIMEOUT

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples" / "projects"
PROJECTS = sorted(path.parent.name for path in EXAMPLES.glob("*/pyproject.toml"))
PLUGINS = {
    "minibroker": "minibroker.testing.plugin",
    "pytest-asyncio": "pytest_asyncio.plugin",
    "pytest-django": "pytest_django.plugin",
}
"""The pytest plugin that each of these packages provides."""


def requirements(folder: Path) -> list[Requirement]:
    """Return a project's runtime and test requirements."""
    settings = tomllib.loads((folder / "pyproject.toml").read_text(encoding="utf-8"))
    texts = settings["project"]["dependencies"] + settings["dependency-groups"]["dev"]
    return [Requirement(text) for text in [*texts, "minibroker"]]  # not listed: not on PyPI


def is_installed(requirement: Requirement) -> bool:
    try:
        return requirement.specifier.contains(version(requirement.name), prereleases=True)
    except PackageNotFoundError:
        return False


def check_installed(needed: list[Requirement]) -> None:
    """Skip or fail the test if a requirement is not installed."""
    absent = [str(each) for each in needed if not is_installed(each)]
    if absent:
        missing(", ".join(absent))


def run_tests(folder: Path, *options: str, timeout: float = TIMEOUT, status: int = 0) -> str:
    """Run a project's tests, check the exit status, and return pytest's output."""
    needed = requirements(folder)
    check_installed(needed)
    plugins = [f"-p{PLUGINS[each.name]}" for each in needed if each.name in PLUGINS]
    settings = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-pno:cacheprovider", *plugins, *options],
        cwd=folder,
        env={**settings, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )
    assert done.returncode == status, f"{done.stdout[-5000:]}\n{done.stderr[-3000:]}"
    return done.stdout


@pytest.mark.integration
@pytest.mark.parametrize("name", PROJECTS)
def test_example_project_tests_pass(name: str, tmp_path: Path) -> None:
    folder = shutil.copytree(EXAMPLES / name, tmp_path / name)
    output = run_tests(folder)
    written = sum(
        len(re.findall(r"^ *(?:async )?def test_", path.read_text(encoding="utf-8"), re.MULTILINE))
        for path in folder.rglob("test_*.py")
    )
    passed = re.search(r"^(\d+) passed in", output, re.MULTILINE)
    assert passed is not None, output
    assert int(passed[1]) >= written >= 2


@pytest.mark.sample("aio-pika-service")
@pytest.mark.integration
@pytest.mark.parametrize("name", ["aio-pika-service", "faststream-service", "pika-worker"])
def test_idempotent_example_passes_fault_exploration(name: str) -> None:
    output = run_tests(EXAMPLES / name, "--minibroker-explore", timeout=3 * TIMEOUT)
    assert "no problem found" in output


@pytest.fixture
def django_project(tmp_path: Path) -> Path:
    return shutil.copytree(EXAMPLES / "django-celery", tmp_path / "shop")


@pytest.mark.full
def test_django_example_passes_fault_exploration(django_project: Path) -> None:
    disable_watchdog()
    output = run_tests(django_project, "--minibroker-explore", timeout=900)
    assert re.search("explored in 2 tests .*no problem found, .*0 unproven queues, 0 blind", output)


@pytest.mark.full
@pytest.mark.parametrize(
    ("setting", "fault", "cause"),
    [
        ("CELERY_BROKER_TRANSPORT_OPTIONS", "lose-publish", "no confirms"),
        ("CELERY_TASK_ACKS_LATE", "crash-after-ack", "ack before the work"),
    ],
    ids=["no confirms", "early ack"],
)
def test_django_example_shows_a_missing_setting(django_project, setting, fault, cause) -> None:
    settings = django_project / "shop/settings.py"
    settings.write_text(settings.read_text().replace(setting, "UNUSED"))
    # A job of a few milliseconds can end between its early ack and the kill.
    tasks, work = django_project / "shop/tasks.py", "    Order.objects.filter"
    assert work in tasks.read_text()
    tasks.write_text(
        "import time\n" + tasks.read_text().replace(work, f"    time.sleep(2)\n{work}")
    )
    options = f"--minibroker-case={fault}:celery:1", "-ktest_order_gets"
    output = run_tests(django_project, *options, timeout=3 * TIMEOUT, status=1)
    assert f"found 1 problem: {cause}" in output


def test_django_recipe_is_the_code_of_the_example() -> None:
    page = (ROOT / "docs/testing/celery.md").read_text(encoding="utf-8")
    blocks = re.findall(r"(?ms)^```\w+ (\S+)\n(.*?)^```$", page)
    assert len(blocks) == 4
    for name, code in blocks:
        text = (EXAMPLES / "django-celery" / name).read_text(encoding="utf-8")
        assert " ".join(code.split()) in " ".join(text.split())


def test_index_lists_exactly_the_existing_projects() -> None:
    index = (ROOT / "examples/README.md").read_text(encoding="utf-8")
    assert (
        re.findall(r"^\| \[(\S+)\]\(projects/\1/README\.md\) \|", index, re.MULTILINE) == PROJECTS
    )
    folders = sorted(path.name for path in EXAMPLES.glob("[a-z]*/"))
    assert folders == PROJECTS
