"""The check for machine-specific paths, package indexes and unlisted hosts."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from addresses import problems

if TYPE_CHECKING:
    from pathlib import Path


# Split so that the check does not report this file.
HOME = "/ho" + "me/"
SCHEME = "https:" + "//"


@pytest.mark.parametrize(
    "text", [f"see {HOME}ann/x", f'"{HOME}ann"', f"PATH={HOME}x", "`/ro" + "ot/.x`"]
)
def test_a_machine_specific_path_is_reported(tmp_path: Path, plant, text: str) -> None:
    plant("docs/a.md", f"first\n{text}\n")
    (problem,) = problems(tmp_path)
    assert problem.startswith("docs/a.md:2: machine-specific path: /")


@pytest.mark.parametrize(
    "text", [f"client{HOME}x", f"~{HOME}x", f"$ROOT{HOME}x", '"/ho' + 'me"', "/ro" + "ot"]
)
def test_relative_paths_and_bare_directory_names_are_allowed(
    tmp_path: Path, plant, text: str
) -> None:
    plant("docs/a.md", text)
    assert problems(tmp_path) == []


@pytest.mark.parametrize(
    "option", ["--index" + "-url x", "--extra-index" + "-url=x", "--find" + "-links y"]
)
def test_a_package_index_is_a_problem(tmp_path: Path, plant, option: str) -> None:
    plant("Makefile", f"pip install {option}\n")
    (problem,) = problems(tmp_path)
    assert problem.startswith("Makefile:1: package index option")


def test_a_url_must_use_an_allowed_host(tmp_path: Path, plant) -> None:
    plant("docs/a.md", f"<{SCHEME}www.rabbitmq.com/docs> {SCHEME}elsewhere.net/x\n")
    assert problems(tmp_path) == ["docs/a.md:1: elsewhere.net is not an allowed host"]


def test_binary_files_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "picture.png").write_bytes(b"\xff\xfe")
    assert problems(tmp_path) == []


def test_a_binary_file_without_a_suffix_is_no_problem(tmp_path: Path) -> None:
    (tmp_path / ".coverage").write_bytes(bytes(range(256)))
    assert problems(tmp_path) == []


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("pip install {}", 1),
        ("pip install pytest '{}[redis]'", 1),
        ("uv add {}>=0.3", 1),
        ('dev = ["{}", "pytest"]', 1),
        ("pip install ../{}", 0),
        ("pip install {}-0.3.0-py3-none-any.whl", 0),
        ("pip install '{}[redis] @ git+https://example.com/a.git'", 0),
        ("pip install . && {} serve", 0),
    ],
)
def test_installing_by_name_is_a_problem(tmp_path, plant, line, count):
    plant("docs/a.md", line.format("minibroker"))
    assert len(problems(tmp_path)) == count
