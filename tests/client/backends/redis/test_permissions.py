"""Users with a restrictive ACL, and keys that cannot be used."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.core.driver import DriverError, QueueInfo, RegistryUnavailable
from minibroker_client.backends.core.topology import entity_key

from ..drivers import bodies, declare, outgoing, put
from .conftest import lease, limited_user

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

ONLY_Q = "~{0}:facts ~{0}:version ~{0}:{{q}}*"


@pytest.mark.parametrize("rules", [ONLY_Q, "~* -zrangebyscore"])
def test_the_registry_is_unavailable_without_permission(
    open_driver: OpenDriver, address: Address, rules: str
) -> None:
    with limited_user(open_driver(), address, rules) as limited, pytest.raises(RegistryUnavailable):
        limited().registry.register("a", "", 60)


def test_a_publisher_that_may_not_run_scripts_can_redeclare_and_publish(
    open_driver: OpenDriver, address: Address
) -> None:
    admin = open_driver()
    declare(admin)
    admin.topology.add(entity_key("q", "q"), "{}")
    with limited_user(admin, address, "~* -@all +get +hgetall +xadd") as limited:
        publisher = limited()
        publisher.topology.load()
        declare(publisher)
        put(publisher, b"1")
        with pytest.raises(DriverError, match="permissions"):
            declare(publisher, "new")
    assert bodies(lease(admin)) == [b"1"]


@pytest.mark.parametrize("problem", ["forbidden", "wrong type"])
def test_a_message_for_an_unusable_key_is_rejected_and_the_others_are_stored(
    open_driver: OpenDriver, address: Address, layout: str, problem: str
) -> None:
    admin = open_driver()
    with limited_user(admin, address, ONLY_Q if problem == "forbidden" else "~*") as limited:
        driver = limited()
        declare(driver)
        driver.register_queue(QueueInfo("bad", {"x-redis-layout": layout}))
        admin.client.set(driver.queue_location("bad"), "another program's value")
        bad = outgoing(queue="bad")
        for batch in ([bad], [outgoing(b"1"), bad]):
            [refused] = driver.put(batch).refused
            assert (batch[refused.place], refused.full) == (bad, False)
        assert bodies(lease(driver)) == [b"1"]
