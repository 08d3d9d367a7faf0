"""The tables, the topology, and queues that other clients delete."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from minibroker_client import JobClient, Queue
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.remote.driver import DriverError

from ..conformance import declared
from ..drivers import bodies, lease, put
from ..topology_contract import TopologyContract
from .admin import run

KEY = entity_key("q", "q")
LOSSES = {
    "dropped": "DROP SCHEMA {schema} CASCADE",
    "truncated": "TRUNCATE {schema}.state, {schema}.topology",
    "restored from a dump": """
        CREATE TABLE {schema}.copy (LIKE {schema}.state INCLUDING ALL);
        INSERT INTO {schema}.copy SELECT * FROM {schema}.state; DROP TABLE {schema}.state;
        ALTER TABLE {schema}.copy RENAME TO state""",
    "rolled back behind a pooler": "UPDATE {schema}.state SET changes = -5",
}


class TestTopologyInPostgreSQL(TopologyContract):
    pass


def test_a_key_may_be_longer_than_an_index_entry(driver):
    key = "".join(map(chr, range(0x4E00, 0x6000)))
    driver.topology.add(key, "\0")
    assert driver.topology.load() == {key: "\0"}


@pytest.mark.parametrize("loss", LOSSES)
def test_lost_declarations_end_the_connection(open_driver, address, loss):
    topology = open_driver().topology
    topology.add(KEY, "")
    run(address, LOSSES[loss])
    for key in "abc":
        open_driver().topology.add(key, "")
    with pytest.raises(DriverError, match="deleted or restored"):
        topology.version()


def test_maintenance_is_not_a_loss(driver, server, schema):
    before = driver.topology.version()
    with server.connect() as operator:
        operator.execute(f"VACUUM FULL {schema}.state")
    assert driver.topology.version() == before


def test_clients_that_start_together_create_the_tables_once(open_driver):
    start = threading.Barrier(4)

    def connect(_):
        start.wait(30)
        return open_driver().topology.version()

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(connect, range(4)))) == 1


def test_tables_of_a_later_format_are_rejected(open_driver, address):
    open_driver()
    run(address, "UPDATE {schema}.state SET format = 2")
    with pytest.raises(DriverError, match="format 2.*upgrade"):
        open_driver()


def test_another_programs_table_is_not_adopted(open_driver, address):
    run(address, "CREATE SCHEMA {schema}; CREATE TABLE {schema}.messages (text text)")
    with pytest.raises(DriverError, match='"messages" already exists'):
        open_driver()


def test_a_deletion_keeps_the_messages_of_a_redeclared_queue(pair):
    deleting, declaring = pair
    deleting.topology.add(KEY, "")
    put(deleting, b"old")
    deleting.topology.remove([KEY])
    declaring.topology.add(KEY, "")
    put(declaring, b"new")
    deleting.delete("q")
    deleting.forget("q")
    assert bodies(lease(declaring)) == [b"new"]


def test_a_publish_to_a_just_deleted_queue_leaves_no_row(connect, address):
    publisher = connect()
    declared(publisher, "jobs")
    publisher.Producer().publish("before", routing_key="jobs")
    Queue("jobs")(connect().default_channel).delete()
    publisher.Producer().publish("after", routing_key="jobs", mandatory=False)
    assert run(address, "SELECT * FROM {schema}.messages") == []


def test_send_recreates_a_just_deleted_queue(connect, url):
    with JobClient(url) as client:
        client.send("jobs", "before")
        jobs = Queue("jobs")(connect().default_channel)
        jobs.delete()
        client.send("jobs", "after")
    assert (jobs.get().payload, jobs.get()) == ("after", None)


def test_registry_records_expire_and_new_clients_delete_them(pair, address):
    one, other = (each.registry for each in pair)
    one.register("live", "queues", 60.5)
    one.register("dead", "", 0)
    assert other.load() == {"live": "queues"}
    other.register("new", "", 60)
    other.unregister("live")
    assert run(address, "SELECT id FROM {schema}.clients") == [("new",)]
