"""The package's entry points: `python -m minibroker` and the exported names."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import minibroker
from minibroker.__main__ import main
from minibroker.cli.tour import SCENES, Tour

from ..support.waiting import TIMEOUT

PACKAGES = [Path(minibroker.__file__).parents[1], Path(minibroker.__file__).parents[1] / "client"]


def test_the_tour_is_printed_and_the_status_is_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["tour"]) == 0
    out = capsys.readouterr().out
    assert out.startswith(f"MiniBroker {minibroker.__version__} ")
    assert out.endswith("All results were as expected.\n")


def test_exit_status_is_1_if_a_tour_result_is_unexpected(monkeypatch: pytest.MonkeyPatch) -> None:
    def wrong(tour: Tour) -> None:
        tour.show("one", 1, 2)

    monkeypatch.setitem(SCENES, "wrong", wrong)
    assert main(["tour"]) == 1


def test_unknown_arguments_exit_with_status_2(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--fast"])
    assert ended.value.code == 2
    assert "--fast" in capsys.readouterr().err


@pytest.mark.integration
def test_package_runs_as_a_module_and_tolerates_a_closed_pipe() -> None:
    path = os.pathsep.join([*map(str, PACKAGES), os.environ.get("PYTHONPATH", "")])
    process = subprocess.Popen(
        [sys.executable, "-u", "-m", "minibroker", "tour"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": path},
    )
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdout.close()
    assert process.stderr.read() == b""
    process.stderr.close()
    assert process.wait(timeout=TIMEOUT) == 1


# -- lazily imported names


def test_every_public_name_is_importable_and_listed() -> None:
    assert set(minibroker.__all__) <= set(dir(minibroker))
    for name in minibroker.__all__:
        assert getattr(minibroker, name) is not None


def test_unknown_attribute_is_named_in_the_error() -> None:
    with pytest.raises(AttributeError, match="module 'minibroker' has no attribute 'Borker'"):
        minibroker.Borker  # noqa: B018 -- the lookup is under test
