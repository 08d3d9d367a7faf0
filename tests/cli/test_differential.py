"""`minibroker differential`: output, saved differences and exit statuses."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.testing.differential.comparison import nearest_profile

from ..support.ports import refusing_port

Capture = pytest.CaptureFixture[str]
DIFFERS = {
    "operations": [
        {
            "on": [0, 1],
            "do": "exchange.declare",
            "arguments": {"type": "nonsense", "exchange": "~x"},
        }
    ]
}


@pytest.fixture
def like_3_10() -> Iterator[str]:
    with Broker(profile="rabbitmq-3.10") as broker, broker.listen("127.0.0.1", 0) as server:
        yield server.url


@pytest.fixture
def like_4_2() -> Iterator[str]:
    with Broker(profile="rabbitmq-4.2") as broker, broker.listen("127.0.0.1", 0) as server:
        yield server.url


@pytest.fixture
def program(tmp_path: Path) -> Path:
    path = tmp_path / "program.json"
    path.write_text(json.dumps(DIFFERS), encoding="utf-8")
    return path


@pytest.mark.integration
def test_no_difference_exits_with_0(like_3_10: str, capsys: Capture) -> None:
    assert main(["differential", "--against", like_3_10, "--programs", "5", "--seed", "3"]) == 0
    captured = capsys.readouterr()
    assert captured.out == (
        "the reference broker reports version '3.10.8': comparing with profile rabbitmq-3.10\n"
        "5 programs, 5 equal, 0 different\n"
    )
    assert captured.err == ""


@pytest.mark.integration
def test_the_profile_matches_the_reference_broker(
    like_4_2: str, program: Path, capsys: Capture
) -> None:
    assert main(["differential", "--against", like_4_2, "--replay", str(program)]) == 0
    assert "comparing with profile rabbitmq-4.2\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("version", "profile"),
    [("3.8.2", "3.10"), ("3.12.1", "3.13"), ("4.0.9", "4.2"), ("5.0.0-rc.1", "4.3"), ("", "3.10")],
)
def test_a_version_without_a_profile_gets_the_nearest(version: str, profile: str) -> None:
    assert nearest_profile(version) == f"rabbitmq-{profile}"


@pytest.mark.integration
def test_a_difference_is_saved_and_exits_with_1(
    like_4_2: str, like_3_10: str, program: Path, tmp_path: Path, capsys: Capture
) -> None:
    against = ["differential", "--against", like_4_2]
    saving = ["--replay", str(program), "--save", str(tmp_path / "found")]
    assert main([*against, "--target", like_3_10, *saving]) == 1
    printed = capsys.readouterr().out
    assert " > 0: 0.1 exchange.declare(type='nonsense', exchange='~x')" in printed
    assert printed.endswith("1 programs, 0 equal, 1 different\n")
    kept = json.loads((tmp_path / "found" / "seed-0.json").read_text(encoding="utf-8"))
    assert kept["program"]["operations"] == DIFFERS["operations"]
    assert kept["version"].startswith("4.2.")
    assert main([*against, "--target", like_3_10, "--replay", str(tmp_path / "found")]) == 1
    assert main([*against, "--target", like_4_2, "--replay", str(tmp_path / "found")]) == 0


@pytest.mark.integration
def test_progress_is_shown_on_a_terminal(
    like_3_10: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True, raising=False)
    assert main(["differential", "--against", like_3_10, "--programs", "2"]) == 0
    assert capsys.readouterr().err == (
        "1 of 2: 1 programs, 1 equal, 0 different\r2 of 2: 2 programs, 2 equal, 0 different\n"
    )


@pytest.mark.integration
def test_progress_is_printed_periodically_without_a_terminal(
    like_3_10: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker.cli.differential.REPORT_EVERY", 2)
    assert main(["differential", "--against", like_3_10, "--programs", "3"]) == 0
    assert capsys.readouterr().err == "2 of 3: 2 programs, 2 equal, 0 different\n"


@pytest.mark.integration
def test_the_run_stops_after_too_many_differences(
    like_4_2: str, like_3_10: str, program: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker.cli.differential.MAX_DIFFERENCES", 1)
    for number in range(3):
        copy = program.with_name(f"again-{number}.json")
        copy.write_text(program.read_text(encoding="utf-8"), encoding="utf-8")
    ends = ["--against", like_4_2, "--target", like_3_10]
    assert main(["differential", *ends, "--replay", str(program.parent)]) == 1
    assert capsys.readouterr().out.endswith("1 programs, 0 equal, 1 different\n")


@pytest.mark.integration
def test_an_unreachable_broker_exits_with_2(capsys: Capture, program: Path) -> None:
    with refusing_port() as port:
        url = f"amqp://127.0.0.1:{port}/"
        assert main(["differential", "--against", url, "--programs", "1"]) == 2
    assert capsys.readouterr().err.startswith("minibroker: cannot connect: 127.0.0.1:")
    assert main(["differential", "--against", "http://there", "--programs", "1"]) == 2
    assert "expected a URL of the form amqp://host" in capsys.readouterr().err
    assert main(["differential", "--against", url, "--replay", f"{program}.none"]) == 2
    program.write_text("{}", encoding="utf-8")
    assert main(["differential", "--against", url, "--replay", str(program)]) == 2
    assert "invalid program" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("saved", "expected"),
    [
        ("[]", "program.json: invalid program"),
        ("{", "program.json: line 1, column 2: Expecting"),
        (
            '{"operations": [{"on": ["a", 1], "do": "tx.select"}]}',
            "program.json: invalid operation",
        ),
        (
            '{"operations": [{"on": [0, 1], "do": "basic.qos", "arguments": {"most": 1}}]}',
            "0.1 basic.qos(most=1) cannot be sent",
        ),
    ],
)
def test_an_invalid_saved_program_is_reported(
    like_3_10: str, program: Path, capsys: Capture, saved: str, expected: str
) -> None:
    program.write_text(saved, encoding="utf-8")
    assert main(["differential", "--against", like_3_10, "--replay", str(program)]) == 2
    assert expected in capsys.readouterr().err
