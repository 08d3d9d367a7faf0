"""Users with a restrictive ACL, and keys that cannot be used."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.remote.driver import DriverError, QueueInfo, RegistryUnavailable

from ....support.waiting import TIMEOUT, wait_until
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


@pytest.mark.sample(2)
@pytest.mark.parametrize("layout", ["stream", "sorted", "kombu"])
@pytest.mark.parametrize("as_redis_6", [False, True])
def test_a_consumer_that_lacks_a_command_loses_no_message(
    open_driver, address, layout, as_redis_6, monkeypatch
):
    if as_redis_6:  # its scripts cannot query the ACL
        client_type = open_driver().redis.Redis
        register = client_type.register_script
        monkeypatch.setattr(
            client_type,
            "register_script",
            lambda self, source: register(self, source.replace("redis.acl_check_cmd", "(nil)")),
        )
    kombu = {"envelope": "kombu", "global_keyprefix": f"{address.options['prefix']}:"}
    options = kombu if layout == "kombu" else {}
    queue = QueueInfo("q", {} if options else {"x-redis-layout": layout})
    admin = open_driver(**options)
    declare(admin, arguments=queue.arguments)
    source = "".join(admin.layouts["q"].scripts.values())
    for command in sorted(set(re.findall(r"redis\.call\('([A-Z]+)'", source))):
        admin.put([outgoing(b"ready"), outgoing(b"delayed")._replace(delay=1)])
        wait_until(lambda: admin.size("q") == 2)
        with limited_user(admin, address, f"~* -{command}") as limited, suppress(DriverError):
            consumer = limited(lease=0.001, **options)
            consumer.register_queue(queue)
            consumer.nack(lease(consumer))
            lease(consumer)
        wait_until(lambda: admin.size("q") == 2, f"both messages, after a user without {command}")
        found = lease(admin)
        assert sorted(bodies(found)) == [b"delayed", b"ready"], command
        admin.ack(found)


@pytest.mark.parametrize("rules", ["~* &* -smembers", "~* &* -@pubsub", "~* resetchannels"])
def test_missing_access_to_kombus_data_is_only_a_warning(open_driver, address, rules, caplog):
    name = address.options["prefix"]
    url = f"redis://{name}:x@{address.hostname}:{address.port}"
    options = {"envelope": "kombu", "global_keyprefix": f"{name}:"}
    with (
        limited_user(open_driver(), address, rules),
        Connection(url, transport_options=options) as connection,
        connection.SimpleQueue("news", exchange_opts={"type": "fanout"}) as queue,
    ):
        queue.put("extra")
        assert queue.get(timeout=TIMEOUT).payload == "extra"
    assert "Kombu programs may be lost" in caplog.text
