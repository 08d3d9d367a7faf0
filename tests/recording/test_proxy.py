"""The recording proxy: forwarding bytes and reporting events."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker.recording import Event, ProxySettings, RecordingProxy, proxy
from minibroker.recording.events import Closed, NotRecorded, Opened, Published
from minibroker.recording.proxy import Upstream
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import HEARTBEAT_FRAME
from minibroker.wire.amqp.frames import method_frame

from ..support.ports import refusing_port
from ..support.waiting import TIMEOUT
from .conversation import content, greeting

type Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
CHUNKS = st.lists(st.binary(min_size=1, max_size=300), max_size=6)


class ProxiedConnection:
    """A client and a server with a proxy between them."""

    def __init__(self, client: Streams, server: Streams, events: list[Event]) -> None:
        self.client = client
        self.server = server
        self.events = events

    async def transfer(self, chunks: list[bytes], sender: str) -> bytes:
        """Send chunks followed by EOF, and return the bytes that the other end receives."""
        source, target = (
            (self.client, self.server) if sender == "client" else (self.server, self.client)
        )

        async def send() -> None:
            for chunk in chunks:
                source[1].write(chunk)
                await source[1].drain()
            source[1].write_eof()

        _, received = await asyncio.gather(send(), target[0].read())
        return received


@asynccontextmanager
async def proxied_connection(**given: Any) -> AsyncIterator[ProxiedConnection]:
    """Yield both ends of a connection through a proxy."""
    accepted: asyncio.Queue[Streams] = asyncio.Queue()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await accepted.put((reader, writer))

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    events: list[Event] = []
    listener = given.pop("listener", events.append)
    async with RecordingProxy(
        f"amqp://127.0.0.1:{port}", listener, ProxySettings(**given)
    ) as recording_proxy:
        client = await asyncio.open_connection("127.0.0.1", recording_proxy.port)
        upstream = await accepted.get()
        try:
            yield ProxiedConnection(client, upstream, events)
        finally:
            for _, writer in (client, upstream):
                writer.close()
            server.close()


def run(main: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(TIMEOUT):
            await main()

    asyncio.run(bounded())


@settings(max_examples=40)
@given(CHUNKS, CHUNKS)
def test_arbitrary_bytes_pass_unchanged_in_both_directions(
    up: list[bytes], down: list[bytes]
) -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            assert await ends.transfer(up, "client") == b"".join(up)
            assert await ends.transfer(down, "server") == b"".join(down)

    run(main)


@settings(max_examples=20)
@given(st.lists(st.integers(1, 20_000), max_size=8))
def test_amqp_passes_unchanged_and_is_recorded_for_any_chunking(cuts: list[int]) -> None:
    client, server = greeting()
    client += method_frame(1, spec.ChannelOpen())
    client += content(spec.BasicPublish("e", "k"), b"x" * 15_000)
    edges = sorted({0, *(cut for cut in cuts if cut < len(client)), len(client)})
    chunks = [client[a:b] for a, b in pairwise(edges)]

    async def main() -> None:
        async with proxied_connection() as ends:
            assert await ends.transfer(chunks, "client") == client
            assert await ends.transfer([server], "server") == server
        assert [type(each) for each in ends.events] == [Opened, Published, Closed]

    run(main)


def test_non_amqp_data_passes_and_is_reported_as_not_recorded() -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            assert await ends.transfer([b"GET / HTTP/1.1\r\n"], "client") == b"GET / HTTP/1.1\r\n"
            assert await ends.transfer([b"HTTP/1.1 400"], "server") == b"HTTP/1.1 400"
        (event,) = ends.events
        assert isinstance(event, NotRecorded)

    run(main)


def test_heartbeats_pass_and_are_no_events() -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            client, server = greeting()
            beats = [HEARTBEAT_FRAME] * 3
            ends.client[1].write(client)
            assert await ends.transfer([server, *beats], "server") == server + b"".join(beats)
            assert await ends.transfer(beats, "client") == client + b"".join(beats)
        assert [type(each) for each in ends.events] == [Opened, Closed]

    run(main)


def test_events_are_emitted_before_the_client_receives_the_reply() -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            client, server = greeting()
            ends.client[1].write(client)
            await ends.server[0].readexactly(len(client))
            ends.server[1].write(server)
            await ends.client[0].readexactly(len(server))
            assert [type(each) for each in ends.events] == [Opened]

    run(main)


def test_all_data_is_forwarded_when_the_broker_closes_first() -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            ends.client[1].write(greeting()[0])
            await ends.server[0].readexactly(8)
            last = method_frame(0, spec.ConnectionClose(320, "bye"))
            ends.server[1].write(last)
            ends.server[1].close()
            assert await ends.client[0].read() == last
        assert [type(each) for each in ends.events] == [Closed]
        assert ends.events[0].sender == "server"

    run(main)


def test_client_abort_is_recorded_with_code_0_and_reaches_the_broker() -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            client, server = greeting()
            ends.client[1].write(client)
            await ends.server[0].readexactly(len(client))
            ends.server[1].write(server)
            await ends.client[0].readexactly(len(server))
            linger = struct.pack("ii", 1, 0)  # close with RST instead of FIN
            sock: socket.socket = ends.client[1].get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            ends.client[1].transport.abort()
            assert await ends.server[0].read() == b""
        closed = ends.events[-1]
        assert isinstance(closed, Closed)
        assert (closed.channel, closed.sender, closed.code) == (0, "client", 0)
        assert closed.text == "the client closed its socket without closing the connection"

    run(main)


def test_waiting_for_the_broker_to_close_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(proxy, "HALF_CLOSE_TIMEOUT", 0.01)

    async def main() -> None:
        async with proxied_connection() as ends:
            ends.client[1].write_eof()
            assert await ends.server[0].read() == b""
            assert await ends.client[0].read() == b""

    run(main)


def test_closing_the_proxy_closes_and_records_its_connections() -> None:
    async def main() -> None:
        async with proxied_connection() as ends:
            ends.client[1].write(greeting()[0])
            await ends.server[0].readexactly(8)
        assert await ends.client[0].read() == b""
        assert [(each.sender, each.text) for each in ends.events if isinstance(each, Closed)] == [
            ("server", "the proxy was closed")
        ]

    run(main)


def test_a_listener_that_fails_ends_the_recording_and_nothing_else(
    caplog: pytest.LogCaptureFixture,
) -> None:
    events: list[Event] = []

    def failing(event: Event) -> None:
        events.append(event)
        raise LookupError("it is broken")

    async def main() -> None:
        async with proxied_connection(listener=failing) as ends:
            client, server = greeting()
            ends.client[1].write(client)
            await ends.server[0].readexactly(len(client))
            assert await ends.transfer([server, server], "server") == server + server
        assert len(events) == 1

    run(main)
    assert caplog.messages == ["connection 1: recording stopped"]
    assert "it is broken" in caplog.text


def test_turn_ended_is_called_after_all_events_of_a_read() -> None:
    turns: list[int] = []
    events: list[Event] = []

    async def main() -> None:
        def ended() -> None:
            turns.append(len(events))

        async with proxied_connection(listener=events.append, turn_ended=ended) as ends:
            data = greeting()[0] + content(spec.BasicPublish("e", "k"), b"x") * 3
            ends.client[1].write(data)
            await ends.server[0].readexactly(len(data))
            ends.server[1].write(greeting()[1])
            await ends.client[0].readexactly(len(greeting()[1]))
            assert turns == [0, 4]

    run(main)


def test_events_use_the_configured_clock() -> None:
    async def main() -> None:
        async with proxied_connection(now=lambda: 42.0) as ends:
            data = greeting()[0] + content(spec.BasicPublish("e", "k"), b"x")
            assert await ends.transfer([data], "client") == data
        assert {each.at for each in ends.events} == {42.0}

    run(main)


def test_client_is_disconnected_while_the_broker_is_unreachable(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        events: list[Event] = []
        async with RecordingProxy(
            f"amqp://u:secret@127.0.0.1:{nobody}", events.append
        ) as recording_proxy:
            reader, writer = await asyncio.open_connection("127.0.0.1", recording_proxy.port)
            assert await reader.read() == b""
            writer.close()
            with pytest.raises(OSError, match=f"amqp://127.0.0.1:{nobody} cannot be reached: "):
                await recording_proxy.check()
        assert events == []
        (message,) = caplog.messages
        assert message.startswith(f"connection 1: amqp://127.0.0.1:{nobody} cannot be reached: ")
        assert "secret" not in caplog.text

    with refusing_port() as nobody:
        run(main)


def test_connecting_to_an_unresponsive_broker_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy, "CONNECT_TIMEOUT", 0.0)
    monkeypatch.setattr(asyncio, "open_connection", lambda *_, **__: asyncio.Future())

    async def main() -> None:
        with pytest.raises(OSError, match="did not respond within 0 s"):
            await RecordingProxy("amqp://127.0.0.1:1", print).check()

    run(main)


def test_urls_point_clients_to_the_proxy() -> None:
    async def main() -> None:
        upstream = "amqps://ann:p%40ss@host/test"
        async with RecordingProxy(upstream, print) as recording_proxy:
            port = recording_proxy.port
            assert recording_proxy.url == f"amqp://127.0.0.1:{port}/test"
            assert recording_proxy.url_with_login == f"amqp://ann:p%40ss@127.0.0.1:{port}/test"
        await recording_proxy.close()
        async with RecordingProxy("amqp://host", print, ProxySettings("::1")) as recording_proxy:
            assert recording_proxy.url == f"amqp://[::1]:{recording_proxy.port}"

    run(main)


def test_port_in_use_raises_os_error() -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            with pytest.raises(OSError, match="in use"):
                await RecordingProxy("amqp://host", print, ProxySettings(port=port)).start()

    run(main)


# -- Broker URLs


@pytest.mark.parametrize(
    ("url", "parsed", "shown"),
    [
        ("amqp://host", Upstream("host", 5672, False, "", ""), "amqp://host:5672"),
        ("amqps://host/", Upstream("host", 5671, True, "", "/"), "amqps://host:5671/"),
        (
            "amqp://ann:p%40ss@host:1234/test%2Fx",
            Upstream("host", 1234, False, "ann:p%40ss@", "/test%2Fx"),
            "amqp://host:1234/test%2Fx",
        ),
        ("amqp://[::1]:1/", Upstream("::1", 1, False, "", "/"), "amqp://[::1]:1/"),
    ],
)
def test_a_url_has_its_parts_and_is_shown_without_a_password(
    url: str, parsed: Upstream, shown: str
) -> None:
    assert Upstream.parse(url) == parsed
    assert parsed.url == shown


@pytest.mark.parametrize(
    "url", ["", "host", "http://u:secret@host", "amqp://", "amqp://u:secret@host:port", "amqp://["]
)
def test_invalid_url_is_rejected_without_the_password(url: str) -> None:
    with pytest.raises(
        ValueError, match="the upstream URL must have the form amqp://host or amqps://host"
    ) as seen:
        Upstream.parse(url)
    assert "secret" not in str(seen.value)
