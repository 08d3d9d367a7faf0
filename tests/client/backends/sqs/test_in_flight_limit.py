"""A queue that has the maximum number of messages in flight."""

import pytest

from minibroker_client.remote.driver import DriverError

from ....support.servers.shared import shared_server
from ....support.waiting import TIMEOUT, wait_until
from ..drivers import bodies, lease, put


def test_a_consumer_waits_until_its_acks_make_room_but_get_fails(driver, no_retries):
    server = shared_server("moto")
    if server.service:
        pytest.skip("only the emulator has a limit that a test can set")
    server.limit_in_flight(f"{driver.prefix}q", 1)
    put(driver, b"1", b"2")
    held = lease(driver, 1)
    with pytest.raises(DriverError, match="OverLimit"):
        lease(driver, 1)
    assert driver.lease([("q", 1)], 0.01) == []
    assert driver.ack(held) == []
    assert bodies(wait_until(lambda: driver.lease([("q", 1)], TIMEOUT))) == [b"2"]
