"""A record with a valid checksum but impossible contents is reported as corruption."""

import msgpack
import pytest

from minibroker import Broker, ManualClock
from minibroker.cli import main
from minibroker.errors import LogCorrupt
from minibroker.storage.journal import kinds
from minibroker.storage.segments import record
from minibroker.storage.segments.recovery import Recovery
from minibroker.storage.segments.windows import disk_file_system

EMPTY_TABLE = bytes(4)
QUEUE = kinds.QUEUE_ADDED, [1, "/", "q", False, False, "classic", False, EMPTY_TABLE]
CASES = {
    "a truncated table": [(kinds.QUEUE_ADDED, [*QUEUE[1][:-1], b"\0\0\0\x09"])],
    "a stream without its argument": [
        (kinds.QUEUE_ADDED, [1, "/", "q", False, False, "stream", False, EMPTY_TABLE])
    ],
    "an unknown exchange type": [
        (kinds.EXCHANGE_ADDED, ["/", "x", "direcu", False, False, EMPTY_TABLE, 0])
    ],
    "a time of the wrong type": [(kinds.TIME, [1, 1, 1, 1])],
    "the last possible sequence number": [QUEUE, (kinds.PLACE, [1, 2**64 - 1, False, 0, 0, []])],
    "a quorum entry in a classic queue": [
        QUEUE,
        (kinds.RETURNED, [1, [[1, 2, 1, 1, 0, 0, None, False]]]),
    ],
}


@pytest.fixture(params=CASES)
def directory(request, tmp_path):
    recovery = Recovery(disk_file_system(tmp_path))
    list(recovery.frames())
    log = recovery.finish(bytes(16), 4096)
    log.append([record.encode(kind, msgpack.packb(each)) for kind, each in CASES[request.param]])
    log.sync()
    log.close()
    return tmp_path


def test_opening_raises_log_corrupt(directory):
    with pytest.raises(LogCorrupt):
        Broker(data=directory, clock=ManualClock())


def test_the_check_command_reports_corruption(directory, capsys):
    assert main(["log", "check", str(directory)]) == 1
    assert "is corrupt" in "".join(capsys.readouterr())
