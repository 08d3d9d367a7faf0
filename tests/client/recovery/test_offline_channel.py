"""The operations that a channel defers or rejects while the broker is unreachable."""

from __future__ import annotations

import pytest

from minibroker.wire.amqp.spec import (
    BasicQos,
    BasicRecover,
    ConfirmSelect,
    ExchangeDeclare,
    ExchangeUnbind,
    QueueBind,
    QueueDeclare,
    QueueUnbind,
    TxCommit,
)
from minibroker_client.exceptions import LeaseLost, RecoverableConnectionError
from minibroker_client.outbox.offline import OfflineChannel


def test_declarations_and_consumers_are_deferred() -> None:
    channel = OfflineChannel()
    channel.call(ExchangeDeclare("e", "topic", durable=True))
    assert channel.call(QueueDeclare("q", durable=True)) == ("q", 0, 0)
    channel.call(QueueBind("q", "e", "k"))
    channel.call(BasicQos(prefetch_count=5))
    channel.call(ConfirmSelect())
    assert channel.consume("q", print, tag="t") == "t"
    assert channel.consume("q", print).startswith("ctag-")
    channel.cancel("t")
    assert channel.wait_for_confirms() == []
    assert channel.answer(1) is None
    channel.close()
    assert (channel.closed, channel.lost, channel.unconfirmed) == (False, True, 0)


def test_operations_that_need_the_broker_raise() -> None:
    channel = OfflineChannel()
    for call in (
        lambda: channel.call(QueueDeclare()), lambda: channel.call(QueueDeclare("q", passive=True)),
        lambda: channel.call(ExchangeDeclare("e", passive=True)), lambda: channel.get("q"),
        lambda: channel.publish("", "q", b"", None), lambda: channel.ack(1),
        lambda: channel.call(TxCommit()), lambda: channel.call(BasicRecover(requeue=True)),
        lambda: channel.confirmed(1),
    ):  # fmt: skip
        with pytest.raises(RecoverableConnectionError, match="unreachable"):
            call()


@pytest.mark.parametrize("unbind", [QueueUnbind, ExchangeUnbind])
def test_an_unbind_requires_the_broker(unbind) -> None:
    with pytest.raises(RecoverableConnectionError, match=r"unbind 'to'.*ensure_connection"):
        OfflineChannel().call(unbind("to", "from", "key"))


def test_acks_of_lost_deliveries_raise_lease_lost() -> None:
    lost = OfflineChannel()
    lost.highest_tag = 5
    channel = OfflineChannel()
    channel.continue_delivery_tags(lost)
    with pytest.raises(LeaseLost):
        channel.ack(5)
    with pytest.raises(RecoverableConnectionError):
        channel.ack(6)


def test_properties_are_records() -> None:
    assert OfflineChannel().properties({"type": "x"}).type == "x"
