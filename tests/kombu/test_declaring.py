"""Declaring exchanges, queues and bindings with py-amqp's methods."""

from __future__ import annotations

from importlib import import_module
from typing import Any

import pytest

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")


def test_exchanges_and_queues_are_declared_bound_and_deleted(channel: Any) -> None:
    channel.exchange_declare("a", "topic", durable=True, auto_delete=False)
    channel.exchange_declare("b", "fanout", auto_delete=False)
    channel.exchange_bind("b", "a", "x.#")
    assert channel.queue_declare("q", durable=True, auto_delete=False) == ("q", 0, 0)
    channel.queue_bind("q", "b")
    channel.basic_publish(channel.prepare_message("1"), "a", "x.y")
    assert channel.queue_declare("q", passive=True).message_count == 1
    channel.queue_unbind("q", "b")
    channel.exchange_unbind("b", "a", "x.#")
    channel.basic_publish(channel.prepare_message("2"), "a", "x.y")
    assert channel.queue_purge("q") == 1
    assert channel.queue_delete("q", if_unused=True, if_empty=True) == 0
    channel.exchange_delete("a")
    channel.exchange_delete("b", if_unused=True)
    with pytest.raises(exceptions.NotFound):
        channel.exchange_declare("a", "topic", passive=True)


def test_nowait_methods_return_nothing(channel: Any) -> None:
    assert channel.queue_declare("q", nowait=True) is None
    assert channel.queue_purge("q", nowait=True) is None
    assert channel.queue_delete("q", nowait=True) is None


def test_broker_generates_queue_names(channel: Any) -> None:
    queue = kombu.Queue("", exclusive=True, channel=channel)
    queue.queue_declare()
    assert queue.name.startswith("amq.gen-")


def test_kombus_queue_options_become_arguments(channel: Any) -> None:
    queue = kombu.Queue("q", expires=60, message_ttl=1.5, max_length=2, max_priority=9)
    queue(channel).declare()
    declared = channel.inner.vhost.queues["q"].declaration.arguments
    assert declared == {
        "x-expires": 60_000,
        "x-message-ttl": 1500,
        "x-max-length": 2,
        "x-max-priority": 9,
    }


def test_inequivalent_redeclaration_is_rejected(channel: Any) -> None:
    channel.queue_declare("q", durable=True)
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'durable'") as error:
        channel.queue_declare("q", durable=False)
    assert error.value.method_name == "Queue.declare"


def test_a_queue_of_another_connection_is_locked(connection: Any, channel: Any) -> None:
    channel.queue_declare("q", exclusive=True)
    with connection.clone() as other, pytest.raises(exceptions.ResourceLocked):
        other.channel().queue_declare("q", exclusive=True)


def test_reserved_names_are_rejected(channel: Any) -> None:
    with pytest.raises(exceptions.AccessRefused):
        channel.queue_declare("amq.mine")
