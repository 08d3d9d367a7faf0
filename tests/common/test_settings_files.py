"""Text encodings and `~` expansion for user-supplied files."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.common.userfiles import (
    expand_home,
    parse_json_file,
    parse_toml,
    read_text,
    utf8_text,
)

from ..support.platforms import set_home

TEXT = 'name = "größe"\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_byte_order_mark_and_line_endings_are_ignored(encoding: str, end: str) -> None:
    assert utf8_text(TEXT.replace("\n", end).encode(encoding)) == TEXT


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (f"a = 1\n{TEXT}".encode("cp1252"), "line 2 is not valid UTF-8: save the file as UTF-8"),
        ("a = 1".encode("utf-16"), "UTF-16"),
        ("a = 1".encode("utf-16-le"), "UTF-16"),
        (gzip.compress(TEXT.encode(), mtime=0), "compressed"),
    ],
    ids=["cp1252", "utf-16", "utf-16-le", "gzip"],
)
def test_other_encoding_is_rejected_with_its_cause(data: bytes, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        utf8_text(data)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('{\n"a": 1 // one\n}', "line 2, column 8: JSON does not allow comments"),
        ("/* all */ {}", "comments"),
        ("[1, # one\n]", "comments"),
        ("[1, ]", "does not allow a trailing comma"),
        ('{"a": 1,\n}', "does not allow a trailing comma"),
        ('{"a": }', "line 1, column 7: Expecting value"),
    ],
)
def test_invalid_json_is_rejected_with_its_cause(text: str, cause: str, encoding: str) -> None:
    with pytest.raises(ValueError, match=cause):
        parse_json_file(text.encode(encoding))


def test_tilde_is_expanded_unless_the_literal_path_exists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_home(monkeypatch, tmp_path / "home")
    monkeypatch.chdir(tmp_path)
    assert expand_home("~/a") == f"{tmp_path / 'home'}/a"
    assert expand_home("a~b") == "a~b"
    with Broker(data="~/queues"):
        assert (tmp_path / "home" / "queues").is_dir()
    (tmp_path / "~").mkdir()
    (tmp_path / "~" / "a").write_text("kept")
    assert expand_home("~/a") == "~/a"
    assert read_text("~/a") == "kept"


@pytest.mark.skipif(not Path("/dev/zero").exists(), reason="requires /dev/zero")
def test_an_endless_file_is_rejected():
    with pytest.raises(ValueError, match="larger than the limit of 16 MiB"):
        read_text("/dev/zero")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a = " + "[" * 100_000, "nested too deeply"),
        ("a = " + "{a = " * 100_000, "nested too deeply"),
        ("\n" + "a." * 1000 + "a = 1", r"more than 128 dotted parts \(at line 2\)"),
        ("[" + "'a' . \"b\"." * 1000 + "a]", "more than 128 dotted parts"),
    ],
    ids=["arrays", "tables", "dotted key", "quoted key"],
)
def test_deeply_nested_toml_is_rejected(text, expected):
    with pytest.raises(ValueError, match=expected):
        parse_toml(text)
