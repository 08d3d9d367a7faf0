"""The command line: its subcommands, help and exit statuses."""

from __future__ import annotations

import json
import re
import sys
from io import BytesIO, TextIOWrapper
from itertools import chain

import pytest

import minibroker
from minibroker import Broker
from minibroker.cli import COMMANDS, main
from minibroker.cli.remote import COMMANDS as REMOTE


def test_without_a_command_the_help_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 0
    assert capsys.readouterr().out.startswith("usage: minibroker")


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("arguments", "word"),
    [
        (["--fast"], "--fast"),
        (["journey"], "unknown command 'journey' (choose from serve, run, page, "),
        (["serv"], "close, completion); did you mean 'serve'?\n"),
        (["log", "chek", "."], "'chek' (choose from check, dump, repair); did you mean 'check'?"),
        (["declare", "qeue", "q"], "unknown type 'qeue' (choose from queue, exchange, vhost, "),
        (
            ["bridge", "--qeue=q"],
            "bridge: error: unknown option --qeue; did you mean '--queue'?",
        ),
        (
            ["serve", "--prot", "1"],
            "serve: error: unknown option --prot; did you mean '--port'?",
        ),
        (["serve", "--por", "1"], "serve: error: unknown option --por; did you mean '--port'?"),
        (["run", "--por", "1", "true"], "run: error: unknown option --por; did you mean '--port'?"),
        (["log", "dump", "--body", "1", "."], "dump: error: unknown option --body"),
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
        (["serve", "--help"], ["or none (default: guest)", "frame size, at least 8192"]),
        (["serve", "--help"], ["(default: system; manual with --test)"]),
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


def test_the_help_lists_each_command_once_under_a_heading(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    main([])
    groups = re.findall(r"^  (\w.*):\n((?:    .*\n)+)", capsys.readouterr().out, re.MULTILINE)
    listed = {title: [line.split()[0] for line in lines.splitlines()] for title, lines in groups}
    assert listed["run a broker"] == ["serve", "run", "page", "tour"]
    assert sorted(chain(*listed.values())) == sorted([*COMMANDS, *REMOTE])


@pytest.mark.integration
@pytest.mark.parametrize(
    ("words", "choices"),
    [
        (["declare", "queue", "q", "--type=quorom"], "classic, quorum, stream); did you mean"),
        (["declare", "exchange", "x", "--type=broadcast"], "(choose from direct, fanout, topic, "),
        (["publish", "q", "body", "--property=colour=red"], "(choose from content_type, "),
    ],
)
def test_a_wrong_value_lists_the_valid_ones(words, choices, tmp_path, capsys):
    Broker(data=tmp_path).close()
    assert main([*words, f"--url={tmp_path.as_uri()}"]) != 0
    assert choices in capsys.readouterr().err


@pytest.mark.parametrize("command", ["queues", "status", "page"])
def test_without_the_management_extra_a_command_says_how_to_install_it(
    command, unused_address, capsys, monkeypatch
):
    monkeypatch.setitem(sys.modules, "starlette", None)
    assert main([command, f"--url=http://{unused_address}"]) == 2
    assert "`management` extra: pip install" in capsys.readouterr().err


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
