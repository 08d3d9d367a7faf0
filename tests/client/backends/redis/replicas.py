"""Redis servers for replication tests, each with an operator's client."""

import pytest
import redis

from minibroker_client.backends.redis.clients import no_retries

from ....support.servers.backends import RedisServer
from ....support.waiting import wait_until
from ..drivers import bodies, lease, put


class ManagedRedis(RedisServer):
    """A server with the given lines in its configuration file."""

    def __init__(self, directory, *settings):
        directory.mkdir()
        super().__init__(directory)
        if self.service:
            pytest.skip("a real service cannot be reconfigured")
        self.settings = list(settings)
        self.admin = redis.Redis(self.host, self.port, retry=no_retries(redis))

    def _command(self):
        config = self.directory / "redis.conf"
        location = f"port {self.port}", f"bind {self.host}", f"dir {self.directory}"
        config.write_text("\n".join([*location, "repl-diskless-sync no", *self.settings]))
        return [self._program(), config]

    def close(self):
        self.admin.close()
        super().close()

    def wait_for_sync(self):
        wait_until(lambda: self.admin.info().get("master_link_status") == "up", "replication")


def hold_messages(driver):
    """Leave a driver with unreported acks, and return two more of its leases."""
    put(driver, *[b"acked"] * 4, b"held")
    leased = lease(driver)
    assert [driver.write_ack([each]) for each in leased[:3]] == [[]] * 3
    return leased[3:]


def assert_continues(driver, held):
    """Check that a driver can settle the leases from `hold_messages`, publish and consume."""
    assert driver.write_ack(held[:1]) == []
    assert driver.renew(held[1:]) == []
    driver.nack(held[1:])
    put(driver, b"new")
    leased = lease(driver)
    assert bodies(leased) == [b"held", b"new"]
    assert driver.ack(leased) == []
    driver.abandon()
    assert driver.size("q") == 0
