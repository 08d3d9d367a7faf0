"""When a connection reads from its socket."""

from __future__ import annotations

import asyncio

from minibroker_client.aio.shells.sockets import ReadingSwitch


class Transport(asyncio.ReadTransport):
    """One that is told whether to read."""

    def __init__(self) -> None:
        super().__init__()
        self.told: list[str] = []
        self.closing = False

    def is_closing(self) -> bool:
        return self.closing

    def pause_reading(self) -> None:
        self.told.append("pause")

    def resume_reading(self) -> None:
        self.told.append("resume")


def test_it_goes_on_for_as_long_as_somebody_waits_for_an_answer() -> None:
    reading, transport = ReadingSwitch(lambda: 7.0), Transport()
    reading.transport = transport
    reading.ask(1)
    reading.hold(True)
    assert (transport.told, reading.on) == ([], True)
    reading.ask(-1)
    assert (transport.told, reading.on) == (["pause"], False)
    reading.ask(1)
    reading.ask(1)
    reading.ask(-1)
    assert (transport.told[1:], reading.since) == (["resume"], 7.0)
    reading.ask(-1)
    reading.hold(False)
    reading.hold(False)
    assert transport.told[2:] == ["pause", "resume"]


def test_nothing_is_said_to_a_socket_that_is_not_there_or_closed() -> None:
    reading, transport = ReadingSwitch(lambda: 0.0), Transport()
    reading.hold(True)
    reading.hold(False)
    reading.transport = transport
    transport.closing = True
    reading.hold(True)
    assert transport.told == []


def test_it_waits_while_what_was_read_is_to_be_dealt_with() -> None:
    reading, transport = ReadingSwitch(lambda: 0.0), Transport()
    reading.transport = transport
    reading.behind(True)
    reading.hold(True)
    reading.behind(False)
    assert transport.told == ["pause"]
    reading.behind(True)
    reading.ask(1)
    reading.hold(False)
    reading.ask(-1)
    reading.behind(False)
    assert transport.told == ["pause", "resume", "pause", "resume"]
