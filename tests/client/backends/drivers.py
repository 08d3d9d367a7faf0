"""Helpers shared by the driver tests. The default queue is `q`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.remote import Driver, Leased, Outgoing, QueueInfo
from minibroker_client.transport.base import Address


@contextmanager
def driver_factory(
    address: Address, make: Callable[[Address], Any]
) -> Iterator[Callable[..., Any]]:
    """Yield a function that opens drivers in one namespace, and close them on exit."""
    drivers: list[Driver] = []

    def open_client(**options: Any) -> Any:
        drivers.append(make(replace(address, options={**address.options, **options})))
        return drivers[-1]

    yield open_client
    for driver in drivers:
        driver.close()


def declare(driver: Driver, queue: str = "q", arguments: dict[str, Any] | None = None) -> None:
    info = QueueInfo(queue, arguments or {})
    driver.register_queue(info)
    driver.declare(info)


def outgoing(body: bytes = b"hello", queue: str = "q", delay: int = 0, **values: Any) -> Outgoing:
    return Outgoing(queue, Message("", queue, Properties(**values), body), None, delay)


def put(driver: Driver, *bodies: bytes) -> None:
    driver.put([outgoing(body) for body in bodies])


def lease(driver: Driver, limit: int = 100, queue: str = "q") -> list[Leased]:
    return driver.lease([(queue, limit)], 0)


def bodies(leased: list[Leased]) -> list[bytes]:
    return [each.message.body for each in leased]
