"""The command line: its subcommands, help and exit statuses."""

from __future__ import annotations

import json
import sys
from io import BytesIO, TextIOWrapper

import pytest

import minibroker
from minibroker import Broker
from minibroker.cli import main
from minibroker.cli.remote import COMMANDS as REMOTE


def test_without_a_command_the_help_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 0
    assert capsys.readouterr().out.startswith("usage: minibroker")


@pytest.mark.parametrize(
    ("arguments", "word"),
    [
        (["--fast"], "--fast"),
        (["journey"], "unknown command 'journey'; see --help"),
        (["serv"], "unknown command 'serv'; did you mean 'serve'?; see --help"),
        (["log", "chek", "."], "unknown command 'chek'; did you mean 'check'?; see --help"),
        (["declare", "qeue", "q"], "unknown command 'qeue'; did you mean 'queue'?"),
        (
            ["bridge", "--qeue=q"],
            "bridge: error: unknown option --qeue; did you mean '--queue'?",
        ),
        (
            ["serve", "--prot", "1"],
            "serve: error: unknown option --prot; did you mean '--port'?",
        ),
        (["bridge", "--colour", "red"], "bridge: error: unknown option --colour\n"),
        (["bridge", "red"], "unrecognized arguments: red"),
        (["log"], "COMMAND"),
        (["log", "check"], "DIR"),
        (["log", "dump", "--body-bytes", "-1", "."], "-1"),
    ],
)
def test_a_usage_error_exits_with_2_and_names_the_problem(
    arguments: list[str], word: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert ended.value.code == 2
    assert word in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (
            ["--help"],
            ["usage: minibroker", "  serve ", "  tour ", "  log ", "exit status:", "  2  "],
        ),
        (["--version"], [minibroker.__version__]),
        (["tour", "--help"], ["Exit status:"]),
        (["serve", "--help"], ["--port PORT", "(default: 5672)", "MINIBROKER_PORT", "SIGHUP"]),
        (["serve", "--help"], ["or none (default: guest)"]),
        (["log", "--help"], ["  check ", "  dump ", "  repair "]),
        (["log", "check", "--help"], ["DIR", "Exit status:"]),
        (["log", "dump", "--help"], ["--all", "--body-bytes N", "(default: 64"]),
        (["log", "repair", "--help"], ["--dry-run"]),
    ],
)
def test_help_and_version_exit_with_0(
    arguments: list[str],
    words: list[str],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert ended.value.code == 0
    out = capsys.readouterr().out
    assert [word for word in words if word not in out] == []


@pytest.mark.parametrize(
    ("arguments", "commands"),
    [
        (
            ["--help"],
            [
                "serve",
                "page",
                "tour",
                "log",
                "differential",
                "bridge",
                "record",
                "replay",
                "definitions",
                *REMOTE,
            ],
        ),
        (["log", "--help"], ["check", "dump", "repair"]),
    ],
)
def test_each_command_has_a_line_of_the_help(
    arguments: list[str],
    commands: list[str],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit):
        main(arguments)
    lines = capsys.readouterr().out.split("  COMMAND\n")[1].split("\n\n")[0].splitlines()
    # argparse puts the help of a long name into the line below it.
    assert [line.split()[0] for line in lines if line[4] != " "] == commands


@pytest.mark.parametrize("encoding", ["cp1252", "ascii"])
@pytest.mark.parametrize(
    ("words", "is_json"),
    [
        (["definitions", "export", "--data"], True),
        (["definitions", "import", "-", "--data"], False),
        (["log", "dump"], True),
        (["log", "check"], False),
    ],
)
def test_any_name_can_be_printed_in_any_encoding(tmp_path, monkeypatch, encoding, words, is_json):
    name, data = "é✓🙂", tmp_path / "✓"
    with Broker(data=data) as broker:
        broker.connect().channel().declare_queue(name, durable=True)
    given, printed = BytesIO(json.dumps({"vhosts": [{"name": name}]}).encode()), BytesIO()
    monkeypatch.setattr(sys, "stdin", TextIOWrapper(given))
    pipe = TextIOWrapper(printed, encoding, "surrogateescape", write_through=True)  # as on Windows
    monkeypatch.setattr(sys, "stdout", pipe)
    assert main([*words, str(data)]) == 0
    wanted = json.dumps(name) if is_json else r"\u2713"
    assert wanted.encode() in printed.getvalue()
