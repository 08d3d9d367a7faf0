"""Timeouts hold while the socket's send buffer is full, and a slow link does not trigger them.

No test measures time. If a timeout did not apply, the call would wait until the proxy resumes by
itself, and would then succeed.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit

import pytest
import trustme

from minibroker import Broker
from minibroker.server.tls import server_context
from minibroker_client import Connection, aio
from minibroker_client.aio.shells import sockets
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.exceptions import PublisherBlocked
from minibroker_client.network import socket_connection

from ...support.proxy import Proxy
from ...support.waiting import wait_until
from ..bridge.conftest import BrokerEnd

SHORT, LONG = 0.05, 20
LARGE = bytes(range(256)) * (48 << 10)
"""12 MiB, which is more than the kernel buffers on loopback."""
CONFIRM = {"confirm_publish": True}
NO_CONFIRMS = {"confirm_publish": False}
WINDOW = {**CONFIRM, "confirm_window": 10_000}
SCHEMES = ["amqp", "minibroker", "amqps", "minibrokers"]
plain = pytest.mark.parametrize("link", SCHEMES[:2], indirect=True)


class Link(Proxy):
    """A proxy that can stop reading from clients, or read slowly."""

    def __init__(self, port, scheme, ssl, broker):
        self.flowing = threading.Event()
        self.flowing.set()
        self.delay = 0
        """Seconds between two reads from a client."""
        self.scheme, self.ssl, self.broker = scheme, ssl, broker
        super().__init__(port)
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
        self.address = f"{scheme}://localhost:{self.port}/"

    def _forward(self, source, sink, back, pair):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if not back:
                    threading.Event().wait(self.delay)
                    if not self.flowing.wait(LONG):
                        self.flowing.set()
                sink.sendall(data)
        self._close(pair)

    def connect(self, options=None):
        return Connection(self.address, ssl=self.ssl, transport_options=options)

    def bodies(self):
        with Connection(self.broker) as connection:
            get = connection.channel().basic_get
            return [bytes(each.body) for each in iter(lambda: get("q", no_ack=True), None)]


@pytest.fixture(params=SCHEMES)
def link(request, tmp_path):
    tls, ssl = None, False
    if request.param.endswith("s"):
        authority = trustme.CA()
        authority.cert_pem.write_to_path(tmp_path / "ca")
        authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(
            tmp_path / "own"
        )
        tls = server_context(str(tmp_path / "own"), str(tmp_path / "own"))
        ssl = {"ca_certs": str(tmp_path / "ca")}
    with (
        Broker() as broker,
        broker.listen(tls=tls) as server,
        Link(urlsplit(server.url).port, request.param, ssl, broker) as link,
    ):
        with Connection(broker) as connection:
            connection.channel().queue_declare("q", durable=True, auto_delete=False)
        yield link
        link.flowing.set()


@pytest.mark.integration
@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("options", "timeouts"),
    [
        pytest.param({}, {"timeout": SHORT}, id="timeout without confirms"),
        pytest.param(CONFIRM, {"timeout": SHORT}, id="timeout"),
        pytest.param(CONFIRM, {"confirm_timeout": SHORT}, id="confirm_timeout"),
        pytest.param(CONFIRM, {"timeout": 2 * LONG, "confirm_timeout": SHORT}, id="both"),
        pytest.param(WINDOW, {"timeout": SHORT}, id="confirm_window"),
    ],
)
def test_a_publish_that_times_out_is_finished_later_and_the_next_is_not_queued(
    link, options, timeouts
):
    with link.connect(options) as connection:
        producer = connection.Producer(routing_key="q")
        producer.publish(b"before")
        link.flowing.clear()
        with pytest.raises(TimeoutError) as first:
            producer.publish(LARGE, **timeouts)
        assert not isinstance(first.value, PublisherBlocked)
        with pytest.raises(PublisherBlocked) as second:
            producer.publish(b"not published", **timeouts)
        assert isinstance(second.value, TimeoutError)
        link.flowing.set()
        producer.publish(b"after", timeout=LONG)
    assert link.bodies() == [b"before", LARGE, b"after"]


@pytest.mark.sample(2)
@pytest.mark.integration
@plain
@pytest.mark.parametrize("options", [NO_CONFIRMS, WINDOW], ids=["no confirms", "confirm_window"])
@pytest.mark.parametrize("size", [10_000, 100_000])
def test_exactly_the_publishes_that_were_not_blocked_arrive(link, options, size):
    accepted, blocked = [], 0
    with link.connect(options) as connection:
        channel = connection.channel()
        link.flowing.clear()
        while blocked < 2:
            assert len(accepted) * size < 2 * len(LARGE)
            accepted.append(b"%*d" % (size, len(accepted)))
            try:
                channel.publish("", "q", accepted[-1], timeout=SHORT)
            except PublisherBlocked:
                accepted.pop()
                blocked += 1
            except TimeoutError:
                pass
        if options is WINDOW:
            with pytest.raises(TimeoutError):
                connection.wait_for_confirms(timeout=SHORT)
        link.flowing.set()
    assert link.bodies() == accepted


@pytest.mark.integration
@plain
def test_the_rest_of_a_message_is_sent_without_another_call(link):
    with link.connect() as connection:
        channel = connection.channel()
        link.flowing.clear()
        with pytest.raises(TimeoutError):
            channel.publish("", "q", LARGE, timeout=SHORT)
        link.flowing.set()
        wait_until(link.bodies)


@pytest.mark.integration
def test_close_returns_while_the_broker_is_still_frozen(link, monkeypatch):
    with link.connect() as connection:
        channel = connection.channel()
        link.flowing.clear()
        with pytest.raises(TimeoutError):
            channel.publish("", "q", LARGE, timeout=SHORT)
        monkeypatch.setattr(socket_connection, "CLOSE_TIMEOUT", SHORT)
    assert not link.flowing.is_set()


@pytest.mark.integration
@plain
def test_a_timeout_of_zero_waits_for_the_socket(link):
    with link.connect() as connection:
        channel = connection.channel()
        link.flowing.clear()
        threading.Timer(4 * SHORT, link.flowing.set).start()
        channel.publish("", "q", LARGE, timeout=0)
        assert link.flowing.is_set()
    assert link.bodies() == [LARGE]


@plain
def test_confirm_timeout_does_not_limit_the_wait_for_flow_control(link):
    with link.connect(CONFIRM) as connection:
        channel = connection.channel()
        protocol = connection._engine.transport_connection.protocol
        protocol.blocked = "low on memory"
        waits = []

        def unblock(timeout):
            waits.append(timeout)
            protocol.blocked = None

        protocol.wait_until_unblocked = unblock
        channel.publish("", "q", b"1", confirm_timeout=LONG)
    assert waits == [None]


@pytest.mark.integration
def test_a_slow_link_may_take_longer_than_the_timeout(link):
    link.delay = 0.008
    with link.connect() as connection:
        connection.channel().publish("", "q", LARGE, timeout=0.7)
        link.delay = 0
    assert link.bodies() == [LARGE]


@pytest.mark.integration
@plain
def test_the_bridge_waits_for_a_link_that_pauses(link, monkeypatch):
    monkeypatch.setattr("minibroker_client.bridge.target.BLOCKED_TIMEOUT", 0.01)
    with Broker() as broker:
        near = BrokerEnd(broker)
        settings = BridgeLink(name="up", source=broker, queue="q", target=link.address, exchange="")
        with near.connection, Bridge(settings) as bridge:
            near.publish(b"before")
            wait_until(link.bodies)
            link.flowing.clear()
            near.publish(LARGE, b"after")
            threading.Timer(0.5, link.flowing.set).start()
            wait_until(lambda: bridge.health()["up"].forwarded == 3)
            assert bridge.health()["up"].last_error is None
    assert link.bodies() == [LARGE, b"after"]


@pytest.mark.integration
@plain
def test_the_outbox_sends_a_message_once_although_waiting_for_it_timed_out(link):
    with link.connect({"buffer": True}) as connection:
        producer = connection.Producer(routing_key="q")
        producer.publish(b"before")
        connection.wait_for_confirms()
        protocol = connection._engine.transport_connection.protocol
        protocol.blocked = "low on memory"  # so that the messages stay in the outbox
        producer.publish(LARGE)
        producer.publish(b"after")
        protocol.blocked = None
        link.flowing.clear()
        with pytest.raises(TimeoutError):
            connection.wait_for_confirms(timeout=4 * SHORT)
        link.flowing.set()
        connection.wait_for_confirms(timeout=LONG)
    assert link.bodies() == [b"before", LARGE, b"after"]
    assert link.accepted == 1


@pytest.mark.integration
@pytest.mark.parametrize("confirm", [False, True])
def test_asyncio_publish_times_out_and_the_next_is_not_queued(link, confirm):
    async def publish():
        async with aio.connect(link.address, ssl=link.ssl) as connection:
            channel = await connection.channel(confirm)
            link.flowing.clear()
            with pytest.raises(TimeoutError) as first:
                await channel.publish("", "q", LARGE, timeout=SHORT)
            assert not isinstance(first.value, PublisherBlocked)
            with pytest.raises(PublisherBlocked) as second:
                await channel.publish("", "q", b"not published", timeout=SHORT)
            assert isinstance(second.value, TimeoutError)
            link.flowing.set()
            await channel.publish("", "q", b"after", timeout=LONG)

    asyncio.run(publish())
    assert link.bodies() == [LARGE, b"after"]


@pytest.mark.integration
def test_asyncio_close_returns_while_the_broker_is_still_frozen(link, monkeypatch):
    async def publish():
        async with aio.connect(link.address, ssl=link.ssl) as connection:
            channel = await connection.channel()
            link.flowing.clear()
            with pytest.raises(TimeoutError):
                await channel.publish("", "q", LARGE, timeout=SHORT)
            monkeypatch.setattr(sockets, "CLOSE_TIMEOUT", SHORT)

    asyncio.run(publish())
    assert not link.flowing.is_set()


@plain
def test_a_thread_does_not_wait_for_a_reply_that_another_thread_has_read(link, monkeypatch):
    with link.connect() as connection:
        channel = connection.channel()
        shell = connection._engine.transport_connection
        wait = shell._wait
        waits = []

        def after_another_reader(end, seen):
            wait_until(shell._wire.peek)
            shell.read_available()
            wait(end, seen)

        with monkeypatch.context() as patch:
            patch.setattr(shell, "_wait", after_another_reader)
            patch.setattr(type(shell._wire), "wait", lambda _, seconds: waits.append(seconds))
            channel.queue_declare("q", passive=True)
    assert set(waits) <= {0}


@pytest.mark.parametrize("confirm", [False, True])
def test_asyncio_publishes_do_not_wait_for_a_socket_whose_buffer_is_empty(link, confirm):
    async def publish():
        async with aio.connect(link.address, ssl=link.ssl, heartbeat=0) as connection:
            channel = await connection.channel(confirm)
            for _ in range(4):
                await asyncio.wait_for(channel.publish("", "q", b"1"), LONG)

    asyncio.run(publish())
    assert link.bodies() == [b"1"] * 4
