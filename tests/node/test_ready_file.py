"""The `--ready-file` of `minibroker serve`."""

from __future__ import annotations

import json
import os
import re
import socket
import threading
import urllib.request
from pathlib import Path

import pytest

from minibroker.node.options import OptionError
from minibroker.node.supervision import ReadyFile
from minibroker_client import Connection

from ..support.platforms import requires
from ..support.servers.serve import ServeProcess
from ..support.waiting import TIMEOUT
from .failed_start import startup_error

PAGE = Path(__file__).parents[2] / "docs/server/configuration.md"


@pytest.mark.integration
def test_the_file_has_the_servers_addresses_once_it_is_ready(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"
    with ServeProcess("--ready-file", str(path)) as served:
        contents = json.loads(path.read_text())
        assert contents["pid"] == served.pid
        assert contents["url"] == contents["urls"][0] == served.url
        assert (
            contents["native_url"]
            == contents["native_urls"][0]
            == f"minibroker://127.0.0.1:{served.port}"
        )
        assert contents["control"] is None
        (example,) = re.findall(r"```json\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
        assert list(contents) == list(json.loads(example))
        with urllib.request.urlopen(f"{contents['metrics']}/metrics") as answer:
            assert b"rabbitmq_queues 0\n" in answer.read()
        assert [each.name for each in tmp_path.iterdir()] == ["ready.json"]
        assert served.shut_down()[0] == 0
    assert not path.exists()


@pytest.mark.integration
def test_the_file_reports_why_publishers_are_blocked(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"

    def says(blocked: bool) -> str | None:
        look_again = threading.Event()
        for _ in range(2000):
            contents = json.loads(path.read_text())["blocked"]
            if (contents is not None) == blocked:
                return contents
            look_again.wait(0.01)
        raise AssertionError(f"it still says {contents!r}")

    with ServeProcess("--ready-file", str(path), "--memory-limit", "1000") as served:
        assert json.loads(path.read_text())["blocked"] is None
        with Connection(served.url) as connection, connection.SimpleQueue("q") as queue:
            queue.put("x" * 2000)
            reason = says(blocked=True)
            assert reason is not None
            assert reason.startswith("low on memory: ")
            queue.get(timeout=TIMEOUT).ack()
            assert says(blocked=False) is None


@pytest.mark.parametrize("content", [b"notes", b'{"name": "shop"}', b'["pid", "url"]', b"\xff"])
def test_another_file_is_not_overwritten(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "package.json"
    path.write_bytes(content)
    with pytest.raises(OptionError, match="is not a ready file"):
        ReadyFile(str(path))
    assert path.read_bytes() == content


@pytest.mark.parametrize("content", ["", '{"pid": 4711, "url": "amqp://127.0.0.1:1"}'])
def test_a_stale_file_is_removed_before_startup(tmp_path: Path, content: str) -> None:
    path = tmp_path / "ready.json"
    path.write_text(content)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        startup_error(
            "--port", str(taken.getsockname()[1]), "--in-memory", "--ready-file", str(path)
        )
    assert not path.exists()


@pytest.mark.integration
def test_the_file_may_be_named_in_the_environment(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"
    with ServeProcess(MINIBROKER_READY_FILE=str(path)) as served:
        assert json.loads(path.read_text())["url"] == served.url


def test_an_unusable_path_is_reported(tmp_path: Path) -> None:
    nowhere = tmp_path / "no" / "ready.json"
    assert startup_error("--ready-file", str(nowhere)) == (
        f"minibroker: --ready-file {nowhere}: directory {tmp_path / 'no'} does not exist\n"
    )
    with pytest.raises(OptionError, match="this is a directory, not a file"):
        ReadyFile(str(tmp_path))


def test_the_file_is_complete_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"
    file = ReadyFile(str(path))
    file.write({"a": 1})
    assert path.read_text() == '{"a": 1}\n'
    assert list(tmp_path.iterdir()) == [path]
    assert path.stat().st_mode & 0o444 == 0o444 & ~_umask()
    file.remove()
    assert not path.exists()


@requires("way to replace an open file")
def test_a_reader_sees_complete_content_during_a_rewrite(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"
    file = ReadyFile(str(path))
    file.write({"a": 1})
    with path.open() as reader:
        file.write({"b": 2})
        assert reader.read() == '{"a": 1}\n'
    assert path.read_text() == '{"b": 2}\n'


def test_a_file_that_could_not_be_written_leaves_nothing_behind(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"
    file = ReadyFile(str(path))
    path.mkdir()
    with pytest.raises(OptionError, match=r"ready\.json cannot be written: "):
        file.write({"a": 1})
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_overwritten_by_another_process_is_not_removed(tmp_path: Path) -> None:
    path = tmp_path / "ready.json"
    file = ReadyFile(str(path))
    file.write({"a": 1})
    path.write_text("another one")
    file.remove()
    assert path.read_text() == "another one"
    path.unlink()
    file.remove()


def _umask() -> int:
    was = os.umask(0)
    os.umask(was)
    return was
