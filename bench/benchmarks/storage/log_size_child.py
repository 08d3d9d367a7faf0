"""Measurements that need their own process: `python log_size_child.py ACTION DIRECTORY NUMBER`.

Prints one JSON object. Import time is excluded. Linux only, because memory use is read from /proc.
"""

from __future__ import annotations

import json
import os
import sys
import time
import zlib
from pathlib import Path
from random import Random

from minibroker import Broker, Properties
from minibroker.events import Confirmed

KIBIBYTE = 1024
DAY = 86_400_000
OUTSTANDING = 1000
ONE_SEGMENT = 1 << 31
"""The maximum segment size. No checkpoint is written until a segment is full."""
PERSISTENT = Properties(delivery_mode=2)


def resident(field: str) -> int:
    """Return the current (`VmRSS`) or peak (`VmHWM`) resident memory in bytes."""
    for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines():
        name, _, value = line.partition(":")
        if name == field:
            return int(value.split()[0]) * KIBIBYTE
    raise LookupError(field)


def fill(directory: str, number: int) -> dict[str, float]:
    """Publish `number` messages of 1 KiB with up to 1,000 unconfirmed, then close the broker.

    In the result, `growth` is the peak memory minus the memory after the first hundred messages.
    """
    with Broker(data=directory) as broker:
        connection = broker.connect()
        channel = connection.channel()
        channel.declare_queue("q", durable=True)
        channel.confirm_select()
        confirmed, before, start = 0, 0, time.perf_counter()
        for index in range(1, number + 1):
            channel.publish("", "q", b"%0*d" % (KIBIBYTE, index), PERSISTENT)
            window = 1 if index <= 100 else OUTSTANDING
            while index - confirmed >= window or (index == number and confirmed < number):
                event = connection.drain(60)
                assert isinstance(event, Confirmed), event
                assert event.ok, event
                confirmed = event.tag
            if index == 100:
                before = resident("VmRSS")
        seconds = time.perf_counter() - start
        return {"growth": resident("VmHWM") - before, "seconds": seconds}


def reopen(directory: str, number: int) -> dict[str, float]:
    """Time opening the broker and receiving the first delivery, with a prefetch of 100."""
    start = time.perf_counter()
    with Broker(data=directory) as broker:
        connection = broker.connect()
        channel = connection.channel()
        channel.qos(100)
        channel.consume("q")
        connection.drain(60)
        seconds = time.perf_counter() - start
        left = channel.declare_queue("q", passive=True).message_count
        assert left == number - min(number, 100), left
        return {"seconds": seconds}


def delay(directory: str, number: int) -> dict[str, float]:
    """Publish `number` messages of 100 bytes, with IDs and random delays of one to two days."""
    choose = Random(1).randrange
    with Broker(data=directory, fsync="never") as broker:
        channel = broker.connect().channel()
        routing = {"x-delayed-type": "fanout"}
        channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=routing)
        for index in range(number):
            headers = {"x-delay": choose(DAY, 2 * DAY)}
            properties = Properties(delivery_mode=2, message_id=str(index), headers=headers)
            channel.publish("later", "", b"%0100d" % index, properties)
    return {}


def reopen_delayed(directory: str, number: int) -> dict[str, float]:
    """Time opening the broker. `peak` is the memory of the whole process."""
    start = time.perf_counter()
    with Broker(data=directory) as broker:
        seconds = time.perf_counter() - start
        assert broker.vhosts["/"].exchanges["later"].held == number
        return {"seconds": seconds, "peak": resident("VmHWM")}


def kill(directory: str, number: int) -> dict[str, float]:
    """Publish `number` messages of 100 bytes and leave the broker open, to simulate a kill."""
    broker = Broker(data=directory, fsync="never", segment_size=ONE_SEGMENT)
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    for index in range(number):
        channel.publish("", "q", b"%0100d" % index, PERSISTENT)
    broker.sync()
    return {}


def recover(directory: str, number: int) -> dict[str, float]:
    """Time reading and checksumming all files, then time opening the broker. It is left open."""
    start = time.perf_counter()
    for path in Path(directory).iterdir():
        checksum = 0
        with path.open("rb", buffering=0) as file:
            while data := file.read(1 << 20):
                checksum = zlib.crc32(data, checksum)
    middle = time.perf_counter()
    broker = Broker(data=directory, segment_size=ONE_SEGMENT)
    end = time.perf_counter()
    channel = broker.connect().channel()
    ready = channel.declare_queue("q", passive=True).message_count
    assert ready == number, ready
    return {"checksum": middle - start, "open": end - middle}


def main(action: str, directory: str, number: str) -> None:
    actions = fill, reopen, delay, reopen_delayed, kill, recover
    result = {each.__name__: each for each in actions}[action](directory, int(number))
    sys.stdout.write(json.dumps(result))
    sys.stdout.flush()
    os._exit(0)  # skip cleanup, so that open brokers are not closed


if __name__ == "__main__":
    main(*sys.argv[1:])
