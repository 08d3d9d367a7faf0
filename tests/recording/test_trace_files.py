"""Writing and reading trace files."""

from __future__ import annotations

import errno
import os
import re
import stat
from io import FileIO
from pathlib import Path

import pytest

from minibroker.recording import Header, Trace, TraceError, TraceWriter, read_trace
from minibroker.wire.properties import Properties

from ..support.platforms import requires, resource_limit
from .samples import SAMPLES, published

HEADER = Header("amqp://host:5672/", "2026-01-01T00:00:00+00:00")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "trace"


def written(path: Path) -> Trace:
    with TraceWriter(path, HEADER) as writer:
        for event in SAMPLES:
            writer.write(event)
    return read_trace(path)


def test_written_events_can_be_read_repeatedly(path: Path) -> None:
    trace = written(path)
    assert trace.header == HEADER
    assert list(trace) == SAMPLES
    assert list(trace) == SAMPLES
    assert trace.torn is None


def test_events_are_in_the_file_when_they_were_flushed(path: Path) -> None:
    writer = TraceWriter(path, HEADER)
    assert path.read_bytes() == HEADER.line()
    writer.write(SAMPLES[0])
    assert path.read_bytes() == HEADER.line()
    writer.flush()
    assert list(read_trace(path)) == SAMPLES[:1]
    writer.close()
    writer.close()


@requires("POSIX permissions")
def test_trace_is_readable_only_by_its_owner(path: Path) -> None:
    written(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_existing_file_is_overwritten_only_on_request(path: Path) -> None:
    path.write_text("something else")
    with pytest.raises(FileExistsError):
        TraceWriter(path, HEADER)
    assert path.read_text() == "something else"
    with TraceWriter(path, HEADER, overwrite=True):
        pass
    assert list(read_trace(path)) == []


def test_bodies_and_headers_can_be_left_out(path: Path) -> None:
    with TraceWriter(path, HEADER, bodies=False, redact=["Token"]) as writer:
        writer.write(published(body=b"body", properties=Properties(headers={"token": "secret"})))
    assert b"secret" not in path.read_bytes()
    assert b"body" not in path.read_bytes()


@pytest.mark.integration
def test_incomplete_last_line_is_skipped_and_reported(path: Path) -> None:
    written(path)
    whole = path.read_bytes()
    last = whole[:-1].rindex(b"\n") + 1
    for end in range(last + 1, len(whole) - 1):
        path.write_bytes(whole[:end])
        trace = read_trace(path)
        assert list(trace) == SAMPLES[:-1]
        assert trace.torn == len(SAMPLES) + 1
    path.write_bytes(whole[:last])
    trace = read_trace(path)
    assert list(trace) == SAMPLES[:-1]
    assert trace.torn is None


def test_complete_last_line_without_a_newline_is_read(path: Path) -> None:
    written(path)
    path.write_bytes(path.read_bytes()[:-1])
    trace = read_trace(path)
    assert list(trace) == SAMPLES
    assert trace.torn is None


def test_corrupt_line_before_the_end_is_an_error_that_names_it(path: Path) -> None:
    written(path)
    lines = path.read_bytes().splitlines(keepends=True)
    lines[3] = lines[3].replace(b'"type":"topic"', b'"type":1')
    lines[3] = b"{" + lines[3]
    path.write_bytes(b"".join(lines))
    events = iter(read_trace(path))
    assert [next(events) for _ in range(2)] == SAMPLES[:2]
    with pytest.raises(TraceError, match=rf"{re.escape(str(path))}, line 4: "):
        list(events)


@pytest.mark.parametrize("content", [b"", b'{"format":"mini', b"hello\n", b"[" * 100_000 + b"\n"])
def test_file_that_is_not_a_trace_is_an_error_that_names_it(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    with pytest.raises(TraceError, match=re.escape(str(path))):
        read_trace(path)


def test_missing_file_raises_os_error(path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        read_trace(path)


@requires("resource limits")
def test_full_disk_raises_and_the_written_part_stays_readable(path: Path) -> None:
    writer = TraceWriter(path, HEADER)
    writer.write(SAMPLES[0])
    writer.flush()
    with resource_limit("RLIMIT_FSIZE", path.stat().st_size + 20):
        writer.write(published(body=bytes(1000)))
        with pytest.raises(OSError, match="File too large"):
            writer.flush()
    writer.write(SAMPLES[1])
    writer.close()  # disk space is available again, but the previous line is incomplete
    trace = read_trace(path)
    assert list(trace) == SAMPLES[:1]
    assert trace.torn == 3


def test_file_is_closed_if_the_header_cannot_be_written(path: Path, monkeypatch) -> None:
    files = []

    class FullFile(FileIO):
        def write(self, _):
            files.append(self)
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("minibroker.recording.trace.FileIO", FullFile)
    with pytest.raises(OSError, match="No space left"):
        TraceWriter(path, HEADER)
    assert [file.closed for file in files] == [True]


def test_a_trace_may_have_been_saved_by_an_editor(path: Path) -> None:
    written(path)
    path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes().replace(b"\n", b"\r\n \r\n"))
    assert list(read_trace(path)) == SAMPLES


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_trace_in_another_encoding_is_rejected_with_a_hint(path: Path, encoding: str) -> None:
    path.write_bytes(HEADER.line().decode().encode(encoding))
    with pytest.raises(TraceError, match="save it as plain UTF-8"):
        read_trace(path)


@requires("/dev/fd")
def test_pipe_is_rejected_instead_of_read_as_an_empty_trace() -> None:
    reader, writer = os.pipe()
    with FileIO(reader), FileIO(writer, "w") as pipe:
        pipe.write(HEADER.line())
        with pytest.raises(TraceError, match="is a pipe"):
            read_trace(f"/dev/fd/{reader}")
