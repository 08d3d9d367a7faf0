"""`minibroker tour`: it runs, prints its results and detects unexpected ones."""

from __future__ import annotations

import pytest

import minibroker
from minibroker.cli import main
from minibroker.cli.tour import SCENES, Tour, run

from ..support.invariants import check_invariants


@pytest.fixture
def lines() -> list[str]:
    return []


def test_the_tour_goes_through_all_scenes(lines: list[str]) -> None:
    run(lines.append)
    titles = [line.strip().partition(". ")[2] for line in lines if line.startswith("\n")]
    assert titles[:-1] == list(SCENES)


@pytest.mark.parametrize("title", SCENES)
def test_each_scene_runs_independently(title: str, lines: list[str]) -> None:
    tour = Tour(lines.append)
    with tour.broker:
        SCENES[title](tour)
        check_invariants(tour.broker)
    assert tour.mismatches == []
    assert lines


def test_an_unexpected_result_is_printed_and_recorded(
    monkeypatch: pytest.MonkeyPatch, lines: list[str]
) -> None:
    def wrong(tour: Tour) -> None:
        tour.show("the consumer got", ["a"], ["a", "b"])
        tour.show("left", [], [])

    monkeypatch.setitem(SCENES, "wrong", wrong)
    assert run(lines.append) == ["the consumer got: a instead of a, b"]
    assert any("expected" in line for line in lines)
    assert lines[-1].strip() == "the consumer got: a instead of a, b"


def test_the_tour_is_printed_and_the_status_is_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["tour"]) == 0
    out = capsys.readouterr().out
    assert out.startswith(f"MiniBroker {minibroker.__version__} ")
    assert out.endswith("All results were as expected.\n")


def test_an_unexpected_result_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    def wrong(tour: Tour) -> None:
        tour.show("one", 1, 2)

    monkeypatch.setitem(SCENES, "wrong", wrong)
    assert main(["tour"]) == 1
