"""Long failures: an unreachable target, a dead network, and a message that is never accepted."""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker.testing import TestBroker
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import Bridge
from minibroker_client.bridge.forwarding import Forwarder
from minibroker_client.bridge.target import TargetEnd
from minibroker_client.bridge.transforms import OutgoingMessage

from ...support.proxy import Proxy
from ...support.waiting import wait_until
from .conftest import BrokerEnd, MakeLink
from .test_forwarding import NUMBERS, running

QUORUM = {"x-queue-type": "quorum", "x-delivery-limit": 2}


@pytest.mark.integration
def test_nothing_is_consumed_before_the_target_is_connected(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy
) -> None:
    proxy.refusing = True
    near.publish(*NUMBERS[:5])
    with running(link(target=proxy.url())) as forwarder:
        wait_until(lambda: forwarder.health().errors > 2)
        assert near.count() == 5
        proxy.refusing = False
        wait_until(lambda: forwarder.health().forwarded == 5)
    assert far.bodies() == NUMBERS[:5]


@pytest.mark.integration
def test_consuming_pauses_while_the_target_is_unreachable(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy
) -> None:
    with running(link(target=proxy.url())) as forwarder:
        near.publish(b"1")
        wait_until(lambda: forwarder.health().forwarded == 1)
        proxy.refusing = True
        proxy.cut()
        wait_until(lambda: forwarder.health().errors > 2)
        near.publish(b"2", b"3")
        assert near.count() == 2
        proxy.refusing = False
        wait_until(lambda: forwarder.health().forwarded == 3)
    assert far.bodies() == [b"1", b"2", b"3"]


@pytest.mark.integration
def test_stopping_without_confirms_does_not_count_toward_the_delivery_limit(
    near: BrokerEnd, link: MakeLink, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker_client.bridge.forwarding.DRAIN_TIMEOUT", 0.01)
    monkeypatch.setattr("minibroker_client.network.socket_connection.CLOSE_TIMEOUT", 0.01)
    near.raw.call(QueueDeclare("counted", durable=True, arguments=QUORUM))
    near.publish(*NUMBERS[:5], key="counted")
    bridge_link = link(queue="counted", queue_arguments=QUORUM, target=proxy.url(), routing_key="q")
    for _ in range(4):
        proxy.discarding = False
        with running(bridge_link) as forwarder:
            wait_until(lambda forwarder=forwarder: forwarder._target.is_open or proxy.discarding)
            proxy.discarding = True
    assert near.count("counted") <= 5
    proxy.discarding = False
    with running(bridge_link) as forwarder:
        wait_until(lambda: near.count("counted") == 0 and forwarder.health().lag == 0)
    assert forwarder.health().expired == forwarder.health().dead_lettered == 0


# -- time to live


@pytest.mark.integration
def test_held_messages_expire_or_are_forwarded_with_their_remaining_ttl(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    now = [0.0]
    near.raw.call(QueueDeclare("dead"))
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    near.raw.call(QueueDeclare("lettered", arguments=arguments))
    near.publish(b"first", key="lettered")
    near.publish(b"old", key="lettered", expiration="10000")
    near.publish(b"young", key="lettered", expiration="60000")
    bridge_link = link(queue="lettered", routing_key="q", rate=0.1, burst=1)
    with running(bridge_link, clock=lambda: now[0]) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 1)
        now[0] = 20.0
        wait_until(lambda: forwarder.health().forwarded == 2)
        assert forwarder.health().expired == 1
    first, young = far.take()
    assert (first.body, first.properties.expiration) == (b"first", None)
    assert young.body == b"young"
    assert 30_000 < int(young.properties.expiration) <= 40_000
    assert near.bodies("dead") == [b"old"]


# -- confirms and silence


@pytest.mark.integration
def test_a_missing_confirm_times_out(near: BrokerEnd, link: MakeLink) -> None:
    with TestBroker() as target_broker, Connection(target_broker.url) as own:
        own.channel().declare_queue("q", durable=True)
        target_broker.faults.after(publish=2).lose_confirm()
        near.publish(*NUMBERS[:10])
        bridge_link = link(target=target_broker.url, confirm_timeout=0.5)
        with running(bridge_link) as forwarder:
            wait_until(lambda: "was not confirmed within" in str(forwarder.health().last_error))
            assert "no answer" in str(forwarder.health().last_error)
            wait_until(lambda: forwarder.health().forwarded == 10)
            wait_until(lambda: forwarder.health().state == "running")
    assert near.count() == 0


@pytest.mark.integration
def test_a_nacked_message_is_republished_while_another_is_unconfirmed(
    near: BrokerEnd, link: MakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker_client.bridge.forwarding.DRAIN_TIMEOUT", 0.05)
    with TestBroker() as target_broker, Connection(target_broker.url) as own:
        raw = own.channel()._usable_transport
        raw.call(QueueDeclare("q", arguments={"x-max-length": 2, "x-overflow": "reject-publish"}))
        target_broker.faults.after(publish=2).lose_confirm()
        near.publish(*NUMBERS[:10])
        taken = set()
        with running(link(target=target_broker.url)) as forwarder:
            wait_until(
                lambda: "no answer to the remaining publishes" in str(forwarder.health().last_error)
            )
            while len(taken) < 10:
                fetched = raw.get("q", no_ack=True)
                taken |= set() if fetched is None else {bytes(fetched.delivery.message.body)}
            wait_until(lambda: forwarder.health().forwarded == 10)
    assert taken == set(NUMBERS[:10])


@pytest.mark.integration
def test_a_dead_network_is_reported_as_no_answer(link: MakeLink, proxy: Proxy) -> None:
    """Heartbeats detect the failure even when there is nothing to publish."""
    with running(link(target=f"{proxy.url()}?heartbeat=1")) as forwarder:
        wait_until(lambda: forwarder.health().state == "running")
        proxy.discarding = True
        wait_until(lambda: forwarder.health().state == "retrying")
        assert "no answer" in str(forwarder.health().last_error)
        proxy.discarding = False


@pytest.mark.integration
def test_forwarding_is_logged_after_a_confirm_and_idle_links_log_nothing(
    near: BrokerEnd, link: MakeLink, proxy: Proxy, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "minibroker_client.bridge")
    with running(link(target=proxy.url())) as forwarder:
        for losses in range(1, 4):
            wait_until(lambda: forwarder.health().state == "running")
            proxy.cut()
            wait_until(lambda losses=losses: forwarder.health().errors >= losses)
        wait_until(lambda: forwarder.health().state == "running")
        assert [record.message for record in caplog.records if "bridge up" in record.message] == []
        near.publish(b"1")
        wait_until(lambda: "forwarding to" in caplog.text)


# -- identifying the message that causes a failure


class DisconnectingProxy(Proxy):
    """A proxy that drops the connection without an error when the client sends `trigger`."""

    trigger = b"BAD"
    closed = 0

    def _forward(self, source: socket.socket, sink: socket.socket, back: bool, pair: Any) -> None:
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and (back or self.trigger not in data):
                sink.sendall(data)
            self.closed += not back and data != b""
        self._close(pair)


@pytest.fixture
def disconnecting_proxy(far: BrokerEnd) -> Iterator[DisconnectingProxy]:
    """Yield a `DisconnectingProxy` in front of the target broker."""
    with far.where.listen() as server, DisconnectingProxy(urlsplit(server.url).port or 0) as proxy:
        yield proxy


@pytest.mark.integration
def test_a_message_that_silently_breaks_the_connection_is_identified(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, disconnecting_proxy: DisconnectingProxy
) -> None:
    bodies = [b"n%d" % number for number in range(40)]
    bodies[25] = b"BAD"
    near.publish(*bodies)
    with running(link(target=disconnecting_proxy.url(), unfit="drop")) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 39)
        wait_until(lambda: forwarder.health().dropped == 1)
    assert disconnecting_proxy.closed < 15
    taken = far.bodies()
    assert list(dict.fromkeys(taken)) == [each for each in bodies if each != b"BAD"]
    assert len(taken) <= 39 + 2 * 25  # earlier messages go twice as a batch, then singly


@pytest.mark.integration
def test_no_message_is_blamed_if_the_target_accepts_none(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, disconnecting_proxy: DisconnectingProxy
) -> None:
    near.publish(*[b"BAD"] * 10)
    with running(link(target=disconnecting_proxy.url(), unfit="drop")) as forwarder:
        wait_until(lambda: disconnecting_proxy.closed > 20)
        assert forwarder.health().state == "retrying"
        disconnecting_proxy.trigger = b"nothing of the kind"
        wait_until(lambda: forwarder.health().forwarded == 10)
    assert forwarder.health().dropped == 0
    assert far.bodies() == [b"BAD"] * 10


@pytest.mark.integration
@pytest.mark.parametrize("unfit", ["drop", "dead-letter", "retry"])
def test_a_suspect_is_forwarded_if_the_target_recovers(near, far, link, disconnecting_proxy, unfit):
    class RecoversDuringSuspicion(Forwarder):
        def _forward(self):
            if self._suspect._suspect is not None:
                disconnecting_proxy.trigger = b"nothing of the kind"
            super()._forward()

    near.publish(b"BAD 1", b"BAD 2")
    bridge_link = link(target=disconnecting_proxy.url(), unfit=unfit)
    with running(bridge_link, RecoversDuringSuspicion) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 2)
    assert far.bodies() == [b"BAD 2", b"BAD 1"]


# -- slow links


class ThrottledProxy(Proxy):
    """A proxy that limits traffic to the server to 10 KiB/s. Replies are not limited."""

    speed = 10 << 10

    def _forward(self, source: socket.socket, sink: socket.socket, back: bool, pair: Any) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16 if back else self.speed // 20):
                if not back:
                    time.sleep(len(data) / self.speed)
                sink.sendall(data)
        self._close(pair)


@pytest.fixture
def throttled_proxy(far: BrokerEnd) -> Iterator[ThrottledProxy]:
    """Yield a `ThrottledProxy` in front of the target broker."""
    with far.where.listen() as server, ThrottledProxy(urlsplit(server.url).port or 0) as proxy:
        yield proxy


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("arguments", [{"x-max-priority": 9}, {"x-queue-type": "quorum"}])
def test_a_priority_message_overtakes_a_backlog_on_a_slow_network(
    near: BrokerEnd,
    far: BrokerEnd,
    throttled_proxy: ThrottledProxy,
    link: MakeLink,
    arguments: dict[str, Any],
) -> None:
    near.raw.call(QueueDeclare("out", durable=True, arguments=arguments))
    near.publish(*[b"x" * 100] * 5000, key="out")
    with running(link(queue="out", target=throttled_proxy.url(), routing_key="q")) as forwarder:
        wait_until(lambda: forwarder.health().forwarded > 50)
        near.publish(b"alarm", key="out", priority=5)
        already_forwarded, bodies = far.count(), []
        wait_until(lambda: bodies.extend(far.bodies()) or b"alarm" in bodies)
    ahead = bodies[already_forwarded : bodies.index(b"alarm")]
    assert len(ahead) < 60  # under two seconds of traffic, including frames and properties


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize(("count", "size"), [(5000, 100), (5, 1 << 20), (5, 12 << 20)])
def test_stopping_does_not_wait_for_a_slow_network(
    near: BrokerEnd, throttled_proxy: ThrottledProxy, link: MakeLink, count: int, size: int
) -> None:
    near.publish(*[b"x" * size] * count)
    forwarder = Forwarder(link(target=throttled_proxy.url()))
    thread = threading.Thread(target=forwarder.run)
    thread.start()
    wait_until(lambda: forwarder._held.sent)
    forwarder.stop()
    thread.join(60)
    assert not thread.is_alive()
    forwarded = forwarder.health().forwarded
    assert forwarded < count // 5  # less than one confirm window, and no large message
    assert near.count() + forwarded == count


@pytest.mark.integration
def test_a_hanging_call_does_not_block_stopping(
    near: BrokerEnd, link: MakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The call simulates a backend's client library, which has its own timeout."""
    monkeypatch.setattr("minibroker_client.bridge.forwarding.STOP_TIMEOUT", 0.1)
    monkeypatch.setattr("minibroker_client.bridge.forwarding.ABORT_TIMEOUT", 0.1)
    begun, returns = threading.Event(), threading.Event()

    def publish(_: object, outgoing: object) -> None:
        begun.set()
        returns.wait()

    monkeypatch.setattr("minibroker_client.bridge.target.TargetEnd.publish", publish)
    near.publish(b"1", b"2")
    bridge = Bridge(link())
    bridge.start()
    assert begun.wait(20)
    assert bridge.stop(20)
    assert near.bodies() == [b"1", b"2"]
    assert bridge.health()["up"].state == "stopped"
    returns.set()
    for thread in bridge._threads:
        thread.join(20)
    assert bridge.health()["up"].state == "stopped"


def test_a_hanging_call_is_reported_as_no_answer(
    near: BrokerEnd, link: MakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, begun, returns = [0.0], threading.Event(), threading.Event()

    real_publish = TargetEnd.publish

    def publish(target: TargetEnd, outgoing: OutgoingMessage) -> None:
        begun.set()
        returns.wait()
        real_publish(target, outgoing)

    monkeypatch.setattr(TargetEnd, "publish", publish)
    monkeypatch.setattr(TargetEnd, "uses_driver_timeout", True)
    near.publish(b"1")
    with running(link(), clock=lambda: now[0]) as forwarder:
        assert begun.wait(20)
        assert forwarder.health().state == "running"
        now[0] = 13.0
        assert forwarder.health().state == "retrying"
        assert "no answer for 13 seconds" in str(forwarder.health().last_error)
        returns.set()


def test_held_bytes_limits_the_size_of_unsettled_messages(
    tmp_path: Any, far: BrokerEnd, link: MakeLink
) -> None:
    with Broker(data=tmp_path / "data") as broker:
        side = BrokerEnd(broker)
        side.publish(*[b"x" * 100_000] * 30)
        now = [0.0]
        bridge_link = link(source=broker, held_bytes=500_000, rate=0.001, burst=1)
        with side.connection, running(bridge_link, clock=lambda: now[0]) as forwarder:
            wait_until(lambda: forwarder.health().forwarded == 1)
            wait_until(lambda: side.count() <= 24 and forwarder._held.size > 400_000)
            assert side.count() >= 22
            assert forwarder._held.size <= 700_000
