"""Delayed delivery through a chain of queues, as Celery uses with quorum queues."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Exchange, Queue
from minibroker_client.transport.native_delayed_delivery import (
    MAX_LEVEL,
    bind_queue_to_native_delayed_delivery_exchange,
    calculate_routing_key,
    declare_native_delayed_delivery_exchanges_and_queues,
    level_name,
)

if TYPE_CHECKING:
    from minibroker import Broker, ManualClock
    from minibroker_client import Connection


@pytest.mark.parametrize("queue_type", ["quorum", "classic"])
@pytest.mark.parametrize("seconds", [1, 5, 3600, 2**28 - 1])
def test_a_message_comes_after_its_delay_and_not_before(
    connection: Connection, clock: ManualClock, queue_type: str, seconds: int
) -> None:
    declare_native_delayed_delivery_exchanges_and_queues(connection, queue_type, "app")
    queue = Queue("jobs", Exchange("jobs", "topic"), "jobs.new")(connection.default_channel)
    queue.declare()
    bind_queue_to_native_delayed_delivery_exchange(connection, queue, "app")
    connection.Producer().publish(
        "late", calculate_routing_key(seconds, "jobs.new"), exchange=level_name(MAX_LEVEL, "app")
    )
    clock.advance(seconds - 0.5)
    assert queue.get() is None
    clock.advance(0.5)
    message = queue.get()
    assert message is not None
    assert message.payload == "late"


def test_declarations_match_kombus(broker: Broker, connection: Connection) -> None:
    pytest.importorskip("kombu")
    kombus = import_module("kombu.transport.native_delayed_delivery")
    from minibroker.kombu import reset, use  # noqa: PLC0415 -- only with Kombu

    def bound() -> list[Any]:
        exchanges = broker.vhosts["/"].exchanges.values()
        bindings = [binding for each in exchanges for binding in each.bindings]
        return sorted((b.source.name, b.destination.name, b.routing_key) for b in bindings)

    declare_native_delayed_delivery_exchanges_and_queues(connection, "quorum")
    ours = bound()
    with use(broker), import_module("kombu").Connection("minibroker://") as other:
        kombus.declare_native_delayed_delivery_exchanges_and_queues(other, "quorum")
    reset()
    assert ours == bound()
    key = kombus.calculate_routing_key(77, "a.b")
    assert calculate_routing_key(77, "a.b") == key == calculate_routing_key(77, key)


def test_binding_a_direct_exchange_logs_a_warning(
    connection: Connection, caplog: pytest.LogCaptureFixture
) -> None:
    declare_native_delayed_delivery_exchanges_and_queues(connection, "classic")
    queue = Queue("jobs", Exchange("direct"), "jobs")(connection.default_channel)
    queue.declare()
    bind_queue_to_native_delayed_delivery_exchange(connection, queue)
    assert "direct->jobs>: a direct exchange matches the entire routing key" in caplog.text


def test_invalid_delay_arguments_are_rejected(connection: Connection) -> None:
    for wrong in ((0, "k"), (1, "")):
        with pytest.raises(ValueError, match="countdown must be .* not 0|requires a routing key"):
            calculate_routing_key(*wrong)
    with pytest.raises(ValueError, match="level must be at least 0, not -1"):
        level_name(-1)
    with pytest.raises(ValueError, match="queue_type must be classic or quorum, not 'stream'"):
        declare_native_delayed_delivery_exchanges_and_queues(connection, "stream")
