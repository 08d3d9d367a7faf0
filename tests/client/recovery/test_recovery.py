"""Recovery through the blocking client's own API, such as `ensure_connection` and `retry=True`.

The behaviour that both clients share is in `../contract/test_reconnecting.py`.
"""

from __future__ import annotations

import sys
import threading
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp import spec
from minibroker_client import Connection, Consumer, Exchange, Queue
from minibroker_client.exceptions import (
    LeaseLost,
    NotAllowed,
    RecoverableConnectionError,
    RecoveryIncomplete,
)
from minibroker_client.mixins import ConsumerMixin
from minibroker_client.network.protocol.channel import ProtocolChannel

from ...support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker_client import Channel, Message

    from ...support.proxy import Proxy


def drain_until(connection: Connection, is_done: Any) -> None:
    while not is_done():
        connection.drain_events(timeout=TIMEOUT)


def test_a_lost_connection_is_raised_once_and_can_be_reopened(proxy: Proxy, scheme: str) -> None:
    with Connection(proxy.url(scheme)) as connection:
        channel = connection.default_channel
        proxy.cut()
        with pytest.raises(connection.recoverable_connection_errors):
            connection.drain_events(timeout=TIMEOUT)
        assert not connection.connected
        with pytest.raises(RecoverableConnectionError, match="closed"):
            channel.get("q")
        connection.ensure_connection(max_retries=3)
        channel.declare_queue("q")
        assert connection.default_channel is channel


def test_ensure_connection_detects_and_reopens_a_lost_connection(proxy: Proxy, scheme: str) -> None:
    with Connection(proxy.url(scheme)).connect() as connection:
        proxy.cut()
        connection.ensure_connection(max_retries=3)
        connection.default_channel.declare_queue("q")


def test_everything_is_restored_after_a_reconnect(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    got: list[tuple[Any, Message]] = []
    exchange = Exchange("e", type="topic", durable=False)
    queue = Queue("q", exchange, routing_key="a.#", durable=False, auto_delete=True)
    options = {"confirm_publish": True}
    with Connection(proxy.url(scheme), transport_options=options) as connection:
        consumer = connection.Consumer(
            queue, callbacks=[lambda *both: got.append(both)],
            prefetch_count=3,
        )  # fmt: skip
        with consumer:
            producer = connection.Producer(exchange=exchange, routing_key="a.b")
            producer.publish("before")
            drain_until(connection, lambda: got)
            proxy.cut()
            with pytest.raises(connection.recoverable_connection_errors):
                connection.drain_events(timeout=TIMEOUT)
            real_broker.connect().channel().delete_exchange("e")
            producer.publish("after", retry=True, retry_policy={"max_retries": 5})
            drain_until(connection, lambda: len(got) >= 2 and got[-1][0] == "after")
            with pytest.raises(LeaseLost):
                got[0][1].ack()
            got[-1][1].ack()
            [model] = [each for each in real_broker.vhosts["/"].connections if each.channels
                       and any(each.channels[0].consumers)]  # fmt: skip
            assert model.channels[0]._confirm_mode
            [seen] = model.channels[0].consumers.values()
            assert seen.prefetch == 3
            consumer.revive(connection.default_channel)
            assert len(model.channels[0].consumers) == 1


@pytest.mark.integration
def test_drain_events_times_out_while_the_broker_is_unreachable(proxy: Proxy, scheme: str) -> None:
    options = {"recover": True, "interval_start": 0, "interval_step": 0, "interval_max": 0}
    with Connection(proxy.url(scheme), transport_options=options) as connection:
        connection.connect()
        proxy.refusing = True
        proxy.cut()
        with pytest.raises(TimeoutError, match="could not reconnect"):
            connection.drain_events(timeout=0.2)


@pytest.mark.sample(1)
@pytest.mark.integration
def test_a_consumer_mixin_survives_connection_losses(proxy: Proxy, scheme: str) -> None:
    class Program(ConsumerMixin):
        def __init__(self, connection: Connection) -> None:
            self.connection = connection
            self.got: list[Any] = []

        def get_consumers(self, Consumer: Any, channel: Channel) -> list[Consumer]:  # noqa: N803 -- Kombu's name
            return [Consumer(queues=[Queue("q", durable=False)], callbacks=[self.on_message])]

        def on_message(self, body: Any, message: Message) -> None:
            message.ack()
            self.got.append(body)
            if len(self.got) < 3:
                with Connection(proxy.url(scheme)) as other:
                    other.Producer().publish(len(self.got), routing_key="q")
                proxy.cut()
            self.should_stop = len(self.got) >= 3

        def on_consume_ready(self, connection: Connection, *_: Any, **__: Any) -> None:
            if not self.got:
                connection.Producer().publish(0, routing_key="q")

        sleep = staticmethod(lambda _: None)

    with Connection(proxy.url(scheme)) as connection:
        program = Program(connection)
        program.run()
    assert set(program.got) >= {0, 1} or len(program.got) >= 3


@pytest.mark.parametrize("held", [10, 1000])
def test_an_exclusive_queue_that_the_lost_connection_still_has_is_waited_for(broker, held):
    def sleep(seconds: float) -> None:
        waited.append(seconds)
        if sum(waited) >= held:
            lingering.close()

    waited: list[float] = []
    with Connection(broker) as connection, Connection(broker) as lingering:
        connection.sleep, connection.monotonic = sleep, lambda: sum(waited)
        channel = connection.channel()
        channel.consume(channel.declare_queue("mine", exclusive=True).queue, print)
        connection.collect()
        lingering.channel().declare_queue("mine", exclusive=True)
        with pytest.raises(RecoveryIncomplete, match="LOCKED") if held > 180 else nullcontext():
            connection.ensure_connection(interval_max=1)
        assert (sum(waited), len(channel._consumers)) == ((10, 1) if held == 10 else (180, 0))


@pytest.mark.parametrize("held", [0, 1])
@pytest.mark.parametrize("options", [{}, {"recover": True}])
def test_a_publish_that_is_tried_again_stays_in_its_transaction(proxy, options, held):
    with Connection(proxy.url(), transport_options=options) as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.tx_select()
        producer = connection.Producer(channel, routing_key="q")
        for _ in range(held):
            producer.publish("lost")
        connection.collect()
        producer.publish("again", retry=True)
        assert producer.channel is channel
        if held:
            with pytest.raises(RecoverableConnectionError, match="during the transaction"):
                channel.tx_commit()
        channel.tx_commit()
        assert channel.purge_queue("q") == 1 - held


@pytest.mark.parametrize("options", [{}, {"recover": True}])
def test_a_new_transaction_starts_after_a_reported_connection_loss(proxy, options):
    with Connection(proxy.url(), transport_options=options) as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.tx_select()
        channel.publish("", "q", b"lost")
        connection.collect()
        with pytest.raises(RecoverableConnectionError):
            channel.publish("", "q", b"lost") if options else channel.get("q")
        connection.ensure_connection(max_retries=3)
        channel.publish("", "q", b"anew")
        channel.tx_commit()
        assert channel.purge_queue("q") == 1


@pytest.mark.parametrize("reconnect", ["ensure_connection", "connect", "channel"])
def test_a_reconnect_does_not_commit_half_of_a_transaction(broker, reconnect):
    with Connection(broker) as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.tx_select()
        channel.publish("", "q", b"lost")
        connection.collect()
        getattr(connection, reconnect)()
        channel.publish("", "q", b"second half")
        with pytest.raises(RecoverableConnectionError, match="during the transaction"):
            channel.tx_commit()
        assert channel.purge_queue("q") == 0


@pytest.mark.parametrize("call", ["ack", "declare", "drain_events", "SimpleQueue.get"])
def test_any_call_that_raises_the_loss_ends_the_transaction(proxy, call):
    with Connection(proxy.url()) as connection:
        channel = connection.channel()
        channel.tx_select()
        simple = connection.SimpleQueue("q", channel=channel)
        channel.Consumer(Queue("other"), on_message=print).consume()
        simple.put("first")
        channel.tx_commit()
        message = simple.get(timeout=TIMEOUT)
        simple.put("lost")
        proxy.cut()
        wait_until(lambda: connection._engine.notice_loss() or not connection.connected)
        with pytest.raises((*connection.recoverable_connection_errors, LeaseLost)):
            {
                "ack": message.ack,
                "declare": simple.qsize,
                "drain_events": connection.drain_events,
                "SimpleQueue.get": simple.get,
            }[call]()
        connection.ensure_connection(max_retries=3)
        simple.put("anew")
        channel.tx_commit()


@pytest.mark.integration
def test_any_number_of_consumers_may_be_missing(broker, caplog):
    caplog.set_level("ERROR")
    inside = broker.connect().channel()
    with Connection(broker) as connection:
        channel = connection.channel()
        inside.declare_queue("gone")
        for _ in range(sys.getrecursionlimit()):
            channel.consume("gone", print)
        connection.collect()
        inside.delete_queue("gone")
        connection.connect()
        assert not channel._consumers


def test_on_cancel_may_start_another_consumer_during_recovery(broker):
    def start(_: str = "") -> None:
        channel.declare_queue("q")
        channel.consume("q", print, exclusive=True, on_cancel=start)

    inside = broker.connect().channel()
    with Connection(broker) as connection:
        channel = connection.channel()
        inside.declare_queue("q")
        channel.consume("q", print, on_cancel=start)
        connection.collect()
        inside.delete_queue("q")
        connection.connect()
        assert len(channel._consumers) == channel.declare_queue("q").consumer_count == 1


def test_the_client_fails_over_between_urls(proxy: Proxy, scheme: str) -> None:
    dead = f"{scheme}://127.0.0.1:1/"
    for strategy in ("round-robin", "shuffle"):
        with Connection([dead, proxy.url(scheme)], failover_strategy=strategy) as connection:
            connection.ensure_connection(max_retries=20, interval_start=0, interval_step=0)
            assert connection.parameters.port == proxy.port
            connection.default_channel.declare_queue("q")


def test_a_virtual_host_that_is_missing_is_not_tried_again(proxy: Proxy, scheme: str) -> None:
    with pytest.raises(NotAllowed, match=r"vhost nowhere not found \(.*127\.0\.0\.1"):
        Connection(f"{proxy.url(scheme)}nowhere").ensure_connection(max_retries=5)
    assert proxy.accepted == 1


@pytest.mark.parametrize("mode", ["confirm_select", "tx_select"])
def test_no_thread_publishes_before_the_channel_mode_is_restored(
    proxy: Proxy, scheme: str, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, refused = ProtocolChannel.call, []

    def publish_first(raw: ProtocolChannel, method: Any) -> Any:
        if isinstance(method, spec.ConfirmSelect | spec.TxSelect):
            with pytest.raises(connection.recoverable_connection_errors) as raised:
                channel.publish("", "q", b"too early")
            refused.append(raised.value)
        return call(raw, method)

    with Connection(proxy.url(scheme)) as connection:
        channel = connection.channel()
        getattr(channel, mode)()
        connection.collect()
        monkeypatch.setattr(ProtocolChannel, "call", publish_first)
        connection.ensure_connection()
        assert len(refused) == 1


def test_a_thread_waits_while_another_restores_the_connection(
    proxy: Proxy, scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, was_closed = ProtocolChannel.call, []

    def connect() -> None:
        connection.ensure_connection()
        was_closed.append(channel.closed)

    def let_the_other_connect(raw: ProtocolChannel, method: Any) -> Any:
        other.start()
        other.join(0.05)
        return call(raw, method)

    other = threading.Thread(target=connect)
    with Connection(proxy.url(scheme)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        connection.collect()
        monkeypatch.setattr(ProtocolChannel, "call", let_the_other_connect)
        connection.ensure_connection()
        other.join(TIMEOUT)
    assert was_closed == [False]


@pytest.mark.parametrize("is_back", [False, True])
def test_confirms_lost_with_the_connection_are_reported(
    proxy: Proxy, scheme: str, is_back: bool
) -> None:
    options = {"confirm_publish": True, "confirm_window": 10}
    with Connection(proxy.url(scheme), transport_options=options) as connection:
        channel = connection.channel()
        proxy.discarding = True
        channel.publish("", "q", b"x")
        proxy.cut_and_resume()
        with pytest.raises(connection.recoverable_connection_errors):
            connection.drain_events()
        if is_back:
            connection.ensure_connection(max_retries=3)
        with pytest.raises(connection.recoverable_connection_errors):
            connection.wait_for_confirms()


def test_a_lost_connection_that_has_all_its_confirms_has_nothing_to_wait_for(
    proxy: Proxy, scheme: str
) -> None:
    with Connection(proxy.url(scheme), transport_options={"confirm_publish": True}) as connection:
        connection.default_channel.publish("amq.direct", "q", b"x")
        proxy.cut()
        with pytest.raises(connection.recoverable_connection_errors):
            connection.drain_events()
        connection.wait_for_confirms()
