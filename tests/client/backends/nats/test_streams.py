from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.nats import NatsDriver
from minibroker_client.backends.nats.pulls import CONSUMER
from minibroker_client.remote.driver import DriverError
from minibroker_client.settings.parameters import Parameters

from ....support.servers.backends import NatsServer
from ....support.waiting import wait_until
from ..drivers import declare, lease, outgoing

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from .conftest import OpenDriver, PlainClient


def test_the_consumers_ack_wait_is_the_lease_of_its_creator(
    open_driver: OpenDriver, plain_client: PlainClient
) -> None:
    seconds = []
    for duration in (2, 5, 3):
        driver = open_driver(lease=duration)
        declare(driver, "q")
        info = plain_client.call(plain_client.stream.consumer_info(f"{driver.prefix}+q", CONSUMER))
        seconds.append(info.config.ack_wait)
    assert seconds == [2, 2, 2]


def test_a_streams_rejection_includes_the_reason(
    open_driver: OpenDriver, plain_client: PlainClient
) -> None:
    driver = open_driver()
    names = {"name": f"{driver.prefix}+q", "subjects": [f"{driver.prefix}.q"]}
    limited = {"max_msgs": 1, "discard": "new", "retention": "workqueue"}
    plain_client.call(plain_client.stream.add_stream(**names, **limited))
    declare(driver, "q")  # keeps the administrator's settings
    [refused] = driver.put([outgoing(), outgoing()]).refused
    assert "maximum messages exceeded" in refused.reason


def test_the_size_is_exact_while_nothing_is_requeued(open_driver: OpenDriver) -> None:
    driver = open_driver()
    declare(driver, "q")
    for _ in range(50):
        driver.put([outgoing()] * 3)
        assert driver.size("q") == 3
        leased = driver.lease([("q", 2)], 1)
        assert driver.size("q") == 1
        driver.ack([*leased, *driver.lease([("q", 2)], 1)])
        assert driver.size("q") == 0


def test_the_size_includes_messages_that_this_client_has_requeued(
    driver: NatsDriver, open_driver: OpenDriver
) -> None:
    driver.put([outgoing()] * 5)
    driver.nack(lease(driver, 4)[:3])
    assert driver.size("q") == 4
    lease(open_driver(), 2)
    assert driver.size("q") == 2
    driver.nack(lease(driver, 1), 60_000)
    assert driver.size("q") == 1


def test_a_queue_is_empty_with_a_held_message_but_not_with_a_requeued_one(
    driver: NatsDriver, open_driver: OpenDriver
) -> None:
    other = open_driver()
    driver.put([outgoing()])
    assert not other.is_empty("q")
    held = lease(driver)
    assert other.is_empty("q")
    driver.nack(held)
    assert not other.is_empty("q")
    assert [each.deliveries for each in lease(other)] == [1]


def test_a_queue_is_not_empty_after_a_lease_has_expired(open_driver: OpenDriver) -> None:
    driver = open_driver(lease=0.05)
    declare(driver)
    driver.put([outgoing()])
    lease(driver)
    wait_until(lambda: not driver.is_empty("q"))


def test_declare_and_delete_are_idempotent(open_driver: OpenDriver) -> None:
    driver = open_driver()
    declare(driver, "q")
    driver.put([outgoing()])
    declare(driver, "q")
    assert driver.size("q") == 1
    driver.delete("q")
    driver.delete("q")
    assert driver.size("q") == 0


class LimitedServer(NatsServer):
    """NATS with an account in which each stream needs a limit."""

    def _command(self) -> Sequence[str | Path]:
        config = self.directory / "nats.conf"
        users = "users: [{user: me, password: pw}]"
        jetstream = "jetstream: {max_store: 100MB, max_bytes_required: true}"
        config.write_text(f"accounts: {{ A: {{ {jetstream}, {users} }} }}")
        return [*super()._command(), "-c", config]


@pytest.fixture
def limited(third_party_server: None, tmp_path: Path) -> Iterator[LimitedServer]:
    with LimitedServer(tmp_path) as server:
        if server.service:
            pytest.skip("a real service has its own accounts")
        yield server


def test_an_account_may_require_a_size_limit_for_each_queue(limited: LimitedServer) -> None:
    url = Parameters().with_url(f"nats://me:pw@{limited.host}:{limited.port}")
    with pytest.raises(DriverError, match="requires a size limit for each stream: .*'max_bytes'"):
        NatsDriver(url.address({}))
    driver = NatsDriver(url.address({"max_bytes": 10_000}))
    declare(driver, "q")
    [refused] = driver.put([outgoing(b"x" * 6000), outgoing(b"x" * 6000)]).refused
    assert (refused.place, refused.full) == (1, True)
    assert driver.ack(driver.lease([("q", 2)], 1)) == []
    driver.put([outgoing(b"later")._replace(delay=60_000)])
    [leased] = driver.lease([("q", 1)], 1)
    assert leased.due is not None
    driver.close()
