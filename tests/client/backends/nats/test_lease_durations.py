"""Leases of clients whose `lease` option differs from the shared consumer's `ack_wait`."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from minibroker_client.backends.nats import leases, streams

from ..drivers import bodies, declare, lease, put

if TYPE_CHECKING:
    from minibroker_client.backends.nats import NatsDriver

    from .conftest import OpenDriver


def record_acks(driver: NatsDriver) -> list[bytes]:
    """Return a list that receives the payload of each acknowledgement that the driver sends."""
    publish, sent = driver._client.publish, []

    async def record(subject: str, body: bytes, *rest: Any, **named: Any) -> None:
        if subject.startswith("$JS.ACK."):
            sent.append(body)
        await publish(subject, body, *rest, **named)

    driver._client.publish = record
    return sent


@pytest.mark.parametrize("renewed", [False, True])
def test_a_short_lease_expires_although_the_queues_creator_has_a_long_one(
    open_driver: OpenDriver, renewed: bool
) -> None:
    creator, holder = open_driver(lease=600), open_driver(lease=0.5)
    declare(creator)
    put(creator, b"job")
    held = lease(holder)
    if renewed:
        holder.renew(held)
    assert [each.deliveries for each in creator.lease([("q", 1)], 8)] == [1]


@pytest.mark.parametrize("renewed", [False, True])
def test_a_long_lease_lasts_although_the_queues_creator_has_a_short_one(
    open_driver: OpenDriver, renewed: bool
) -> None:
    creator, holder = open_driver(lease=0.5), open_driver(lease=600)
    declare(creator)
    put(creator, b"job")
    held = holder.lease([("q", 1)], 8)
    if renewed:
        assert holder.renew(held) == []
    assert creator.lease([("q", 1)], 0.7) == []
    assert (bodies(held), holder.ack(held)) == ([b"job"], [])


def test_equal_leases_cost_no_extra_acknowledgement(driver: NatsDriver) -> None:
    put(driver, b"job")
    sent = record_acks(driver)
    held = lease(driver)
    driver.renew(held)
    driver.ack(held)
    assert sent == [b"+WPI", b"+ACK"]


def test_a_queue_recreated_with_another_lease_is_detected(
    open_driver: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "ACK_WAIT_CACHE_SECONDS", 0)
    holder, other = open_driver(lease=600), open_driver(lease=30)
    declare(holder)
    other.delete("q")
    declare(other)
    put(other, b"job")
    sent = record_acks(holder)
    lease(holder)
    assert sent == [b'-NAK {"delay": 600000000000}']


def test_a_late_renewal_does_not_hide_a_requeued_message(
    driver: NatsDriver, open_driver: OpenDriver
) -> None:
    holder = open_driver(lease=600)
    put(driver, b"1", b"2")
    held = lease(holder)
    holder.nack(held)
    holder.renew(held)
    assert bodies(lease(driver)) == [b"1", b"2"]


@pytest.mark.parametrize(("millisecond", "pauses"), [(10, [0.03]), (40, []), (999, [])])
def test_no_lease_starts_with_a_nak_in_the_quiet_period(
    driver: NatsDriver,
    open_driver: OpenDriver,
    monkeypatch: pytest.MonkeyPatch,
    millisecond: int,
    pauses: list[float],
) -> None:
    holder, spy = open_driver(lease=600), Mock(wraps=asyncio)
    put(driver, b"job")
    monkeypatch.setattr(leases, "wall_clock", lambda: 5000 + millisecond)
    monkeypatch.setattr(leases, "asyncio", spy)  # the ping loop of nats-py also sleeps
    lease(holder)
    assert [call.args[0] for call in spy.sleep.call_args_list] == pauses


def test_a_message_whose_lease_expired_before_it_was_read_is_not_returned(
    open_driver: OpenDriver,
) -> None:
    driver = open_driver(lease=0.1)
    declare(driver)
    put(driver, b"job")
    process = driver._client._process_msg

    async def suspend(*parts: Any) -> None:
        if parts[3] == b"job":
            time.sleep(0.1)  # noqa: ASYNC251 -- imitates a suspended process
        await process(*parts)

    driver._client._process_msg = suspend
    assert driver.lease([("q", 1)], 0.001) == []
