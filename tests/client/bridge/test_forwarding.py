"""The forwarding loop of one link: publishing, acking, retrying and reporting."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from minibroker import Broker
from minibroker.model.flow_control import MEMORY
from minibroker.model.profile import PROFILES
from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDeclare, QueueDelete
from minibroker.wire.properties import HOPS_HEADER
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.bridge.forwarding import Forwarder
from minibroker_client.transport.publishes import PublishTracker

from ...support.client_invariants import check_invariants
from ...support.proxy import Proxy
from ...support.waiting import wait_until
from .conftest import BrokerEnd, MakeLink

NUMBERS = [b"%d" % number for number in range(300)]


@contextmanager
def running(link: BridgeLink, kind: type[Forwarder] = Forwarder, **more: Any) -> Iterator[Any]:
    """Run a forwarder of the given class in its own thread."""
    forwarder = kind(link, **more)
    thread = threading.Thread(target=forwarder.run)
    thread.start()
    try:
        yield forwarder
    finally:
        forwarder.stop()
        thread.join(20)
        assert not thread.is_alive()
        check_invariants(forwarder._held)


@pytest.mark.integration
def test_messages_are_forwarded_in_order_and_then_deleted(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    near.publish(*NUMBERS)
    with running(link(confirm_window=7)) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 300)
        near.publish(b"later")
        wait_until(lambda: forwarder.health().forwarded == 301)
        wait_until(lambda: forwarder.health().lag == 0)
        assert forwarder.health().state == "running"
    assert far.bodies() == [*NUMBERS, b"later"]
    assert near.count() == 0
    health = forwarder.health()
    assert (health.state, health.errors, health.repeated) == ("stopped", 0, 0)


@pytest.mark.integration
def test_unconfirmed_messages_stay_at_the_source(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy, scheme: str
) -> None:
    near.publish(b"1", b"2")
    with running(link(target=proxy.url(scheme))) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 2)
        proxy.discarding = True
        near.publish(b"3", b"4")
        wait_until(lambda: forwarder._target.unconfirmed == 2)
        wait_until(lambda: forwarder.health().lag == 2)
        assert forwarder.health().forwarded == 2
        proxy.cut_and_resume()
        wait_until(lambda: forwarder.health().forwarded == 4)
        assert forwarder.health().repeated == 2
    assert far.bodies() == [b"1", b"2", b"3", b"4"]
    assert near.count() == 0


@pytest.mark.integration
def test_stopping_before_a_confirm_leaves_the_message_at_the_source(
    near: BrokerEnd, link: MakeLink, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minibroker_client.bridge.forwarding.DRAIN_TIMEOUT", 0.1)
    monkeypatch.setattr("minibroker_client.network.socket_connection.CLOSE_TIMEOUT", 0.1)
    with running(link(target=proxy.url())) as forwarder:
        wait_until(lambda: forwarder.health().state == "running")
        proxy.discarding = True
        near.publish(b"1")
        wait_until(lambda: near.count() == 0)
    assert near.bodies() == [b"1"]


@pytest.mark.integration
def test_repeated_target_disconnects_preserve_all_messages_and_their_order(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy, scheme: str
) -> None:
    near.publish(*NUMBERS)
    proxy.cut_after = 2000  # the link may finish before the later cuts are armed
    with running(link(target=proxy.url(scheme), confirm_window=20)) as forwarder:
        for number in range(1, 5):
            wait_until(lambda number=number: forwarder.health().forwarded >= number * 50)
            proxy.cut_after = 500
        wait_until(lambda: forwarder.health().forwarded == 300)
        health = forwarder.health()
    assert health.errors >= 1
    assert health.last_error is not None
    assert "to " in health.last_error
    messages = far.take()
    seen = dict.fromkeys(message.body for message in messages)
    assert list(seen) == NUMBERS
    ids = {(message.body, message.properties.message_id) for message in messages}
    assert len(ids) == 300
    assert near.count() == 0


@pytest.mark.integration
def test_a_lost_source_redelivers_its_messages(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy, scheme: str
) -> None:
    far.publish(*NUMBERS)  # `far` is the source here, because it is behind the proxy
    bridge_link = link(source=proxy.url(scheme), target=near.where, confirm_window=20)
    with running(bridge_link) as forwarder:
        for number in (1, 2):
            wait_until(lambda number=number: forwarder.health().forwarded >= number * 50)
            proxy.cut_after_broker_bytes = 500
        wait_until(lambda: far.count() == 0 and forwarder.health().lag == 0)
    messages = near.take()
    assert list(dict.fromkeys(message.body for message in messages)) == NUMBERS
    if scheme == "minibroker":  # over AMQP, a redelivered message gets a new ID
        assert len({(each.body, each.properties.message_id) for each in messages}) == 300


@pytest.mark.integration
def test_messages_in_flight_when_the_source_was_lost_do_not_fill_the_window(
    near: BrokerEnd, link: MakeLink, proxy: Proxy
) -> None:
    with running(link(target=proxy.url())) as forwarder:
        wait_until(lambda: forwarder.health().state == "running")
        proxy.discarding = True
        near.publish(bytes(10_000))
        wait_until(lambda: forwarder._window.is_full)
        near.raw.call(QueueDelete("q"))
        wait_until(lambda: forwarder.health().errors > 1)
        assert not forwarder._window.is_full
        proxy.cut_and_resume()


@pytest.mark.integration
def test_an_unreachable_side_is_retried_and_reported(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy
) -> None:
    proxy.refusing = True
    near.publish(b"1")
    with running(link(target=proxy.url())) as forwarder:
        wait_until(lambda: forwarder.health().errors > 1)
        health = forwarder.health()
        assert (health.state, health.lag) == ("retrying", 1)
        assert f"to {proxy.url()}" in str(health.last_error)
        near.publish(b"2")
        wait_until(lambda: forwarder.health().lag == 2)
        proxy.refusing = False
        wait_until(lambda: forwarder.health().forwarded == 2)
        assert forwarder.health().state == "running"
        assert forwarder.health().since >= health.since
    assert far.bodies() == [b"1", b"2"]


def test_a_missing_source_queue_is_retried(near: BrokerEnd, far: BrokerEnd, link: MakeLink) -> None:
    with running(link(queue="later", routing_key="q")) as forwarder:
        wait_until(lambda: "no queue 'later'" in str(forwarder.health().last_error))
        near.raw.call(QueueDeclare("later"))
        near.publish(b"1", key="later")
        wait_until(lambda: forwarder.health().forwarded == 1)
        near.raw.call(QueueDelete("later"))
        wait_until(lambda: forwarder.health().state == "retrying")
    assert far.bodies() == [b"1"]


class SlowConsumer:
    """A consumer that reads the queue `full` only when it is polled."""

    def __init__(self, side: BrokerEnd) -> None:
        self.side = side
        self.bodies: list[bytes] = []

    def poll(self) -> list[bytes]:
        """Remove the ready messages, and return all bodies received so far."""
        self.bodies += self.side.bodies("full")
        return self.bodies


def test_a_source_failure_during_a_target_outage_is_also_reported(
    near: BrokerEnd, link: MakeLink, proxy: Proxy
) -> None:
    proxy.refusing = True
    bridge_link = link(target=proxy.url(), interval_start=0.2, interval_max=0.2, jitter=0)
    with running(bridge_link) as forwarder:
        wait_until(lambda: "to amqp://" in str(forwarder.health().last_error))
        near.raw.call(QueueDelete("q"))
        wait_until(lambda: "no queue 'q'" in str(forwarder.health().last_error))


def declare_bounded_queue(far: BrokerEnd) -> None:
    """Declare the queue `full`, which accepts two messages and rejects further publishes."""
    far.raw.call(
        QueueDeclare("full", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    )


@pytest.mark.integration
def test_a_nacked_message_is_retried_in_order(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    declare_bounded_queue(far)
    near.publish(*NUMBERS[:20])
    with running(link(routing_key="full", confirm_window=1)) as forwarder:
        taken = SlowConsumer(far)
        wait_until(lambda: "nacked" in str(forwarder.health().last_error))
        assert forwarder.health().state == "retrying"
        wait_until(lambda: len(taken.poll()) == 20)
        wait_until(lambda: forwarder.health().forwarded == 20)
    assert taken.bodies == NUMBERS[:20]
    assert near.count() == 0


def test_no_message_overtakes_one_that_is_nacked_at_once(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    limit = {"x-max-length-bytes": 2, "x-overflow": "reject-publish"}
    far.raw.call(QueueDeclare("full", arguments=limit))
    near.publish(b"large", b"1")
    with running(link(routing_key="full", confirm_window=1)) as forwarder:
        wait_until(lambda: "nacked" in str(forwarder.health().last_error))
    assert (near.count(), far.count("full")) == (2, 0)


@pytest.mark.integration
def test_a_message_confirmed_after_a_nacked_one_is_not_republished(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    declare_bounded_queue(far)
    near.publish(*NUMBERS[:5], key="q")
    with running(link(routing_keys={"q": "full"})) as forwarder:
        wait_until(lambda: forwarder.health().errors)
        wait_until(lambda: forwarder.health().forwarded == 2)
        wait_until(lambda: forwarder.health().lag == 3)
        taken = SlowConsumer(far)
        wait_until(lambda: len(taken.poll()) == 5)
        wait_until(lambda: forwarder.health().forwarded == 5)
    assert taken.bodies == NUMBERS[:5]


@pytest.mark.integration
def test_the_link_waits_for_a_blocked_target(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    with far.where._model.lock:
        far.where._model.flow_control.block(MEMORY, lambda: "")
    near.publish(b"1")
    with running(link()) as forwarder:
        wait_until(lambda: "memory" in str(forwarder.health().last_error))
        with far.where._model.lock:
            far.where._model.flow_control.unblock(MEMORY)
        wait_until(lambda: forwarder.health().forwarded == 1)
    assert far.bodies() == [b"1"]


# -- messages that cannot be delivered


@pytest.fixture
def dlx_queue(near: BrokerEnd) -> str:
    """Declare a source queue that dead-letters to the queue `dead`, and return its name."""
    near.raw.call(QueueDeclare("dead"))
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    near.raw.call(QueueDeclare("lettered", arguments=arguments))
    return "lettered"


MIXED = {"routing_keys": {"bad": "nowhere", "good": "q"}}


@pytest.mark.integration
def test_an_unroutable_message_is_retried_until_it_can_be_routed(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    near.publish(b"1")
    with running(link(routing_key="nowhere")) as forwarder:
        wait_until(lambda: "the message is unroutable" in str(forwarder.health().last_error))
        wait_until(lambda: forwarder.health().lag == 1)
        far.raw.call(QueueDeclare("nowhere"))
        wait_until(lambda: forwarder.health().forwarded == 1)
    assert far.bodies("nowhere") == [b"1"]
    assert near.count() == 0


@pytest.mark.integration
@pytest.mark.parametrize("policy", ["drop", "dead-letter"])
def test_an_unroutable_message_can_be_dropped_or_dead_lettered(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, proxy: Proxy, dlx_queue: str, policy: Any
) -> None:
    for key, body in (("q", b"1"), ("nowhere", b"2"), ("nowhere", b"3"), ("q", b"4")):
        near.publish(body, key=dlx_queue, headers={"to": key})
    near.raw.call(ExchangeDeclare("e"))
    far.raw.call(ExchangeDeclare("by", "headers"))
    far.raw.call(QueueBind("q", "by", "", arguments={"x-match": "all", "to": "q"}))
    bridge_link = link(queue=dlx_queue, target=proxy.url(), exchange="by", unroutable=policy)
    with running(bridge_link) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 2)
        wait_until(lambda: near.count(dlx_queue) == 0 and forwarder.health().lag == 0)
        health = forwarder.health()
    assert far.bodies() == [b"1", b"4"]
    counted = (health.dropped, health.dead_lettered)
    assert counted == ((2, 0) if policy == "drop" else (0, 2))
    assert "NO_ROUTE" in str(health.last_error)
    assert near.bodies("dead") == ([] if policy == "drop" else [b"2", b"3"])


@pytest.fixture
def size_limited() -> Iterator[BrokerEnd]:
    """Yield a target broker with a maximum message size of 100 bytes."""
    with Broker(profile=replace(PROFILES["rabbitmq-4.2"], max_message_size=100)) as broker:
        side = BrokerEnd(broker)
        with side.connection:
            yield side


@pytest.mark.integration
@pytest.mark.parametrize("policy", ["drop", "dead-letter"])
@pytest.mark.parametrize("how", ["memory", "amqp", "minibroker"])
def test_an_oversized_message_can_be_dropped_or_dead_lettered(
    near: BrokerEnd, size_limited: BrokerEnd, link: MakeLink, dlx_queue: str, policy: Any, how: str
) -> None:
    bodies = [b"1", b"2" * 200, b"3", b"4" * 200, b"5"]
    near.publish(*bodies, key=dlx_queue)
    with size_limited.where.listen() as server:
        where = {"memory": size_limited.where, "amqp": server.url, "minibroker": server.native_url}[
            how
        ]
        bridge_link = link(queue=dlx_queue, target=where, routing_key="q", unfit=policy)
        with running(bridge_link) as forwarder:
            wait_until(lambda: near.count(dlx_queue) == 0 and forwarder.health().lag == 0)
            health = forwarder.health()
    assert (health.forwarded, health.dropped + health.dead_lettered) == (3, 2)
    assert "larger than" in str(health.last_error)
    assert near.bodies("dead") == ([] if policy == "drop" else [bodies[1], bodies[3]])
    assert list(dict.fromkeys(size_limited.bodies())) == [b"1", b"3", b"5"]


@pytest.mark.integration
def test_an_oversized_message_is_overtaken_and_reported(
    near: BrokerEnd, size_limited: BrokerEnd, link: MakeLink, caplog: pytest.LogCaptureFixture
) -> None:
    near.publish(b"1", message_id="first")
    near.publish(b"2" * 200, message_id="large")
    near.publish(b"3", message_id="third")
    with size_limited.where.listen() as server, running(link(target=server.url)) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 2)
        wait_until(lambda: (forwarder.health().lag, forwarder.health().aside) == (1, 1))
        wait_until(lambda: forwarder.health().errors > 5)
        near.publish(b"4")
        wait_until(lambda: forwarder.health().forwarded == 3)
        for fragment in (
            "larger than",
            "'large'",
            "exchange ''",
            "routing key 'q'",
            server.url[:-1],
        ):
            assert fragment in str(forwarder.health().last_error)
    assert size_limited.bodies() == [b"1", b"3", b"4"]
    assert near.bodies() == [b"2" * 200]
    assert sum("'large'" in record.message for record in caplog.records) == 1


@pytest.mark.integration
def test_a_confirm_window_of_one_keeps_a_rejected_message_from_being_overtaken(
    near: BrokerEnd, size_limited: BrokerEnd, link: MakeLink
) -> None:
    near.publish(b"1", b"2" * 200, b"3")
    bridge_link = link(target=size_limited.where, confirm_window=1)
    with running(bridge_link) as forwarder:
        wait_until(lambda: forwarder.health().errors > 3)
        wait_until(lambda: forwarder.health().lag == 2)
        assert (forwarder.health().forwarded, forwarder.health().state) == (1, "retrying")
    assert near.bodies() == [b"2" * 200, b"3"]


@pytest.mark.integration
@pytest.mark.parametrize("policy", ["retry", "drop", "dead-letter"])
def test_a_message_that_cannot_be_encoded_for_the_target_is_unfit(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, dlx_queue: str, policy: Any
) -> None:
    for body in (b"1", b"2", b"3"):
        near.publish(body, key=dlx_queue, headers={"x": 1})
    second = list(near.where.vhosts["/"].queues[dlx_queue].ready)[1]
    second.message.headers["x"] = object()  # an in-process consumer could do this
    with far.where.listen() as server:
        bridge_link = link(queue=dlx_queue, target=server.url, routing_key="q", unfit=policy)
        with running(bridge_link) as forwarder:
            wait_until(lambda: forwarder.health().forwarded == 2)
            wait_until(lambda: "to amqp://" in str(forwarder.health().last_error))
            wait_until(lambda: forwarder.health().lag == (1 if policy == "retry" else 0))
    assert far.bodies() == [b"1", b"3"]
    assert near.bodies("dead") == ([b"2"] if policy == "dead-letter" else [])


@pytest.mark.integration
def test_a_permanently_rejected_message_is_unfit(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A channel reports a permanent rejection through its tracker, as MQTT 5 channels do."""
    reason = "topic 'q' is not authorized"
    monkeypatch.setattr(PublishTracker, "take_permanent_reason", lambda *_: reason)
    declare_bounded_queue(far)
    near.publish(*NUMBERS[:4])
    with running(link(routing_key="full", unfit="drop")) as forwarder:
        wait_until(lambda: forwarder.health().dropped == 2)
        assert reason in str(forwarder.health().last_error)
    assert far.bodies("full") == NUMBERS[:2]
    assert near.count() == 0


# -- loops, filters, rates


@pytest.mark.integration
def test_filtered_and_looped_messages_are_deleted_and_counted(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    near.publish(b"1", headers={"go": True})
    near.publish(b"2")
    near.publish(b"3", headers={"go": True, HOPS_HEADER: ["up"]})
    near.publish(b"4", headers={"go": True})
    with running(link(match_headers={"go": True})) as forwarder:
        wait_until(lambda: forwarder.health().forwarded == 2)
    health = forwarder.health()
    assert (health.filtered, health.looped, near.count()) == (1, 1, 0)
    assert far.bodies() == [b"1", b"4"]


@pytest.mark.integration
def test_forwarding_respects_the_rate_limit(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink
) -> None:
    now = [0.0]
    near.publish(*NUMBERS)
    with running(link(rate=10, burst=3), clock=lambda: now[0]) as forwarder:
        for passed, sent in ((0.0, 3), (0.1, 4), (0.4, 7), (9.9, 10)):
            now[0] = passed
            wait_until(lambda sent=sent: forwarder.health().forwarded == sent)
    assert far.bodies() == NUMBERS[:10]
    assert near.count() == 290


def test_an_unexpected_exception_is_reported_as_a_failure(
    link: MakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    forwarder = Forwarder(link())

    def broken() -> None:
        raise ZeroDivisionError("a bug")

    monkeypatch.setattr(forwarder, "_measure", broken)
    with pytest.raises(ZeroDivisionError):
        forwarder.run()
    health = forwarder.health()
    assert (health.state, health.last_error) == ("failed", "ZeroDivisionError: a bug")


@pytest.mark.parametrize("unfit", ["drop", "dead-letter"])
def test_a_missing_topic_permission_is_never_unfit(near, far, link, scheme, unfit):
    for end in (near, far):
        end.raw.call(QueueBind("q", "amq.topic", "#"))
    for key in ("closed", "open"):
        near.publish(key.encode(), key=key, exchange="amq.topic")
    far.where.add_user("link", password="secret")
    far.where.set_permissions("link")
    far.where.set_topic_permissions("link", "/", "amq.topic", write="^open$")
    with far.where.listen() as server:
        url = f"{scheme}://link:secret@127.0.0.1:{server.port}/"
        with Bridge(link(target=url, exchange="amq.topic", unfit=unfit)) as bridge:
            wait_until(lambda: bridge.health()["up"].forwarded == 1)
            far.where.set_topic_permissions("link", "/", "amq.topic")
            wait_until(lambda: bridge.health()["up"].forwarded == 2)
    assert far.bodies() == [b"open", b"closed"]
