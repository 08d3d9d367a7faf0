"""Dumping a log's records as JSON-compatible values."""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, Any

from faulty import FaultyFiles
from minibroker.storage.inspection import dump
from minibroker.storage.segments import record

from .logs import PERSISTENT, checkpoint_of, contents_of, corrupted, open_broker, segments_of

if TYPE_CHECKING:
    from pathlib import Path

Contents = dict[str, bytes]


def dumped(contents: Contents, kind: str | None = None, **options: Any) -> list[dict[str, Any]]:
    """Return the dumped records after a JSON round trip, optionally of one kind only."""
    found = [json.loads(json.dumps(each)) for each in dump(FaultyFiles(contents), **options)]
    return [each for each in found if kind in {None, each.get("kind")}]


def test_newest_checkpoint_is_followed_by_the_later_records(
    killed_log: Contents,
) -> None:
    name = checkpoint_of(killed_log)
    files = [each["file"] for each in dumped(killed_log)]
    assert files[0] == name
    assert {each for each in files if each != name} == {
        each for each in segments_of(killed_log) if each[:20] >= name[:20]
    }
    assert files == sorted(files, key=lambda each: each != name)


def test_everything_option_dumps_the_whole_log(killed_log: Contents) -> None:
    assert {each["file"] for each in dumped(killed_log, everything=True)} == killed_log.keys()


def test_declarations_are_dumped_with_field_names(closed_log: Contents) -> None:
    queues = {each["name"]: each for each in dumped(closed_log, "queue_added")}
    assert queues["events"]["arguments"] == {"x-queue-type": "stream"}
    assert queues["votes"]["type"] == "quorum"
    bound = {(each["source"], each["destination"]) for each in dumped(closed_log, "bound")}
    assert bound == {("later", "jobs"), ("logs", "jobs"), ("logs", "votes")}
    assert {each["vhost"] for each in dumped(closed_log, "limits_set")} == {None, "/", "other"}
    assert dumped(closed_log, "loose")[0]["seqs"]


def test_message_is_dumped_with_its_properties_and_store_references(killed_log: Contents) -> None:
    message = dumped(killed_log, "message")[0]
    assert message["exchange"] == ""
    assert message["routing_key"] == "new"
    assert message["properties"] == {"delivery_mode": 2}
    (new,) = (each for each in dumped(killed_log, "queue_added") if each["name"] == "new")
    ((store_id, seq, time),) = (each.values() for each in message["places"])
    assert (store_id, time) == (new["place"], None)
    assert base64.b64decode(message["body"]) == (b"%06d" % (seq - 1)).ljust(64, b".")
    assert message["size"] == 100


def test_body_is_truncated_to_the_requested_length(killed_log: Contents) -> None:
    message = dumped(killed_log, "message", body_bytes=3)[0]
    assert base64.b64decode(message["body"]) == b"000"
    assert message["size"] == 100


def test_record_position_is_its_log_position(killed_log: Contents) -> None:
    for each in dumped(killed_log, "message", everything=True):
        found = record.parse(killed_log[each["file"]], each["offset"])
        assert found is not None
        assert each["position"] >= int(each["file"][:20])


def test_corruption_is_reported_and_later_records_are_dumped(killed_log: Contents) -> None:
    last = dumped(killed_log, "message")[-1]
    broken = dumped(killed_log, "message")[2]
    found = dumped(corrupted(killed_log, broken["file"], broken["offset"] + 60))
    (hole,) = (each for each in found if "damaged" in each)
    assert (hole["file"], hole["offset"]) == (broken["file"], broken["offset"])
    assert hole["skipped"] > 100
    assert last in found
    assert broken not in found


def test_compressed_body_is_dumped_decompressed(tmp_path: Path) -> None:
    with open_broker(tmp_path, compress="lz4") as broker:
        channel = broker.connect().channel()
        channel.declare_queue("jobs", durable=True)
        channel.publish("", "jobs", b"z" * 3000, PERSISTENT)
    contents = contents_of(tmp_path)
    (message,) = dumped(contents, "message", everything=True, body_bytes=5000)
    assert base64.b64decode(message["body"]) == b"z" * 3000
