"""The proxy of a test: who logs in, and what is looked after before the broker declares it."""

from __future__ import annotations

import asyncio
import socket

import pytest

from minibroker import Broker
from minibroker.recording import ProxySettings
from minibroker.recording.events import Event, Published
from minibroker.testing.real.real_proxy import Declaration, Login, RealProxy
from minibroker.wire.amqp import decode_method, encode_table, spec
from minibroker.wire.amqp.constants import PROTOCOL_HEADER
from minibroker.wire.amqp.frames import method_frame
from minibroker_client import Connection


class Started:
    """A proxy that remembers what it was told, and what was there when a client declared."""

    def __init__(self, broker: Broker, url: str) -> None:
        self.broker = broker
        self.events: list[Event] = []
        self.declared: list[tuple[str, Declaration, list[str]]] = []
        login = "bob", "hunter22"
        self.proxy = RealProxy(url, self.events.append, self.declaring, login, ProxySettings())

    async def declaring(self, vhost: str, declaration: Declaration) -> None:
        await asyncio.sleep(0)
        self.declared.append((vhost, declaration, list(self.broker.vhosts["/"].queues)))

    @property
    def url(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.proxy.port}/"


@pytest.fixture
def started(there: Broker, there_url: str) -> Started:
    """Not yet listening."""
    return Started(there, there_url)


def test_a_declaration_is_told_before_the_broker_has_it(started: Started) -> None:
    def work() -> None:
        with Connection(started.url) as connection:
            channel = connection.channel().raw
            channel.declare_queue("q")
            channel.declare_queue("q", passive=True)
            channel.declare_exchange("e", "topic")

    async def run() -> None:
        async with started.proxy:
            await asyncio.to_thread(work)

    asyncio.run(run())
    queue, exchange = started.declared
    assert queue[0] == "/"
    assert isinstance(queue[1], spec.QueueDeclare)
    assert (queue[1].queue, queue[2]) == ("q", [])
    assert isinstance(exchange[1], spec.ExchangeDeclare)
    assert (exchange[1].exchange, exchange[2]) == ("e", ["q"])


def test_it_has_caught_up_when_it_told_of_everything_that_was_sent(started: Started) -> None:
    async def run() -> None:
        async with started.proxy:
            connection = await asyncio.to_thread(Connection(started.url).connect)
            raw = (await asyncio.to_thread(connection.channel)).raw
            for number in range(20):
                raw.publish("", "q", b"x", raw.properties({}))
                await started.proxy.caught_up()
                told = sum(isinstance(each, Published) for each in started.events)
                assert told == number + 1
            await asyncio.to_thread(connection.close)

    asyncio.run(run())


def test_what_is_not_amqp_goes_on_to_the_broker(started: Started) -> None:
    def ask() -> bytes:
        with socket.create_connection(("127.0.0.1", started.proxy.port), 5) as raw:
            raw.sendall(b"GET / HTTP/1.1\r\n\r\n")
            return raw.recv(100)

    async def run() -> None:
        async with started.proxy:
            assert (await asyncio.to_thread(ask)).startswith(b"AMQP")

    asyncio.run(run())


# -- logins that are changed on their way


TUNE = method_frame(0, spec.ConnectionTuneOk())
GUEST = encode_table({"LOGIN": "guest", "PASSWORD": "guest"})[4:]


def sent(mechanism: str, response: bytes) -> bytes:
    method = spec.ConnectionStartOk({"product": "p"}, mechanism, response, "en_US")
    return PROTOCOL_HEADER + method_frame(0, method) + TUNE


@pytest.mark.parametrize(
    ("mechanism", "response"), [("PLAIN", b"\0guest\0guest"), ("AMQPLAIN", GUEST)]
)
@pytest.mark.parametrize("size", [1, 7, 8, 9, 30, 1000])
def test_guest_becomes_who_the_broker_knows_in_pieces_of_any_size(
    mechanism: str, response: bytes, size: int
) -> None:
    login = Login("bob", "hunter22")
    data = sent(mechanism, response)
    passed = b"".join(login.take(data[at : at + size]) for at in range(0, len(data), size))
    assert passed.startswith(PROTOCOL_HEADER)
    assert passed.endswith(TUNE)
    frame = passed[len(PROTOCOL_HEADER) : -len(TUNE)]
    known = spec.ConnectionStartOk({"product": "p"}, "PLAIN", b"\0bob\0hunter22", "en_US")
    assert decode_method(frame[7:-1]) == known


@pytest.mark.parametrize(
    "data",
    [
        sent("PLAIN", b"\0ann\0guest"),
        sent("EXTERNAL", b""),
        b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
        PROTOCOL_HEADER + b"\x08\0\0\0\0\0\0\xce",
        PROTOCOL_HEADER + b"\x01\0\0\0\0\0\x02\0\0\xce" + bytes(9),
    ],
)
def test_all_else_stays_as_it_is(data: bytes) -> None:
    assert Login("bob", "hunter22").take(data) == data
