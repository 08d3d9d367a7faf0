"""Messages and leases in the `messages` table."""

import json
from dataclasses import replace

import pytest

from minibroker_client import Queue
from minibroker_client.backends.postgresql import FEATURES, PostgresDriver, database, statements
from minibroker_client.remote.driver import MIB, DriverError

from ..drivers import bodies, declare, driver_factory, lease, outgoing, put
from ..leases_contract import LeasesContract
from ..namespaces import address_of
from .admin import run


def make_due(driver):
    driver.run("UPDATE {schema}.messages SET due = '2000-01-01' WHERE due IS NOT NULL")


class TestLeasesInPostgreSQL(LeasesContract):
    expire_leases = staticmethod(make_due)

    @staticmethod
    def lease(driver, limit=100):
        driver._poll(["q"])  # a busy consumer polls only every 50 ms
        return lease(driver, limit)


def test_priorities_are_capped_at_the_queues_maximum(driver):
    declare(driver, arguments={"x-max-priority": 2})
    driver.put([outgoing(b"%d" % priority, priority=priority) for priority in (0, 2, 1, 9)])
    assert bodies(lease(driver)) == [b"2", b"9", b"1", b"0"]


def test_a_delayed_message_is_neither_counted_nor_leased_until_it_is_due(driver):
    driver.put([outgoing(b"later", delay=10**30), outgoing(b"")])
    size, leased = driver.size("q"), lease(driver)
    assert (size, bodies(leased)) == (1, [b""])
    driver.nack(leased, 60_000)
    assert (driver.purge("q"), lease(driver)) == (0, [])
    make_due(driver)
    assert (driver.size("q"), bodies(lease(driver))) == (2, [b"later", b""])


def test_a_lease_stops_after_the_message_that_exceeds_the_size_limit(driver):
    put(driver, *(bytes([number]) * 5 * MIB for number in range(3)), b"small")
    assert [len(lease(driver)), len(lease(driver))] == [2, 2]


def test_a_large_batch_is_split_in_order(driver):
    driver.features = replace(FEATURES, max_message_size=3)
    put(driver, b"a", b"bb", b"ccc", b"dddd", b"e")
    assert bodies(lease(driver)) == [b"a", b"bb", b"ccc", b"dddd", b"e"]


@pytest.mark.parametrize("encoding", ["UTF8", "LATIN1", "SQL_ASCII"])
def test_names_headers_and_bodies_stay_data(create_database, connect, encoding):
    connection = connect(create_database(f"TEMPLATE template0 ENCODING {encoding}"))
    names = ["'; DROP SCHEMA minibroker; --", '"},{\\', "%s :x $1 {schema}", "\0\x7f日本😀", "NULL"]
    body, received = bytes(range(256)), []
    queues = [Queue(name) for name in names]
    with connection.Consumer(queues, on_message=received.append):
        for name in names:
            connection.Producer().publish(body, routing_key=name, headers={name: name})
        while len(received) < len(names):
            connection.drain_events(timeout=30)
    found = {each.delivery_info["routing_key"]: (each.headers, each.body) for each in received}
    assert found == {name: ({name: name}, body) for name in names}


@pytest.mark.parametrize(
    ("fields", "headers"),
    [(None, None), (json.dumps({"shop": 7, "none": None}), {"shop": "7"}), ("[", {"fields": "["})],
)
def test_another_programs_row_is_delivered(driver, address, fields, headers):
    insert = "INSERT INTO {schema}.messages (queue, fields, body) VALUES ('q', %s, 'text')"
    run(address, insert, fields)
    [leased] = lease(driver)
    assert (leased.message.body, leased.message.properties.headers) == (b"text", headers)


def test_a_job_is_delivered_although_a_later_one_was_committed_first(driver, server, schema):
    with server.connect(autocommit=False) as slow:
        slow.execute(f"INSERT INTO {schema}.messages (queue, body) VALUES ('q', 'first')")
        put(driver, b"second")
        assert bodies(lease(driver)) == [b"second"]
    assert bodies(lease(driver)) == [b"first"]


@pytest.mark.parametrize(("setting", "expected"), [("off", "on"), ("remote_apply", "remote_apply")])
def test_a_publish_commits_at_least_synchronously(server, address, driver, setting, expected):
    run(address, "ALTER TABLE {schema}.messages ADD seen text")
    run(
        address,
        """CREATE FUNCTION {schema}.record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            UPDATE {schema}.messages SET seen = current_setting('synchronous_commit'); RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON {schema}.messages INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION {schema}.record()""",
    )
    driver.database.run_script(f"SET synchronous_commit = {setting}")
    put(driver, b"job")
    assert run(address, "SELECT seen FROM {schema}.messages") == [(expected,)]
    assert driver.database.run("SELECT current_setting('synchronous_commit')") == [[setting]]


def test_a_failed_commit_is_not_confirmed(address, driver):
    run(address, "ALTER TABLE {schema}.messages ADD UNIQUE (body) INITIALLY DEFERRED")
    with pytest.raises(DriverError, match="unique constraint") as raised:
        put(driver, b"secret", b"secret")
    assert b"secret".hex() not in str(raised.value)


def test_consumers_compete_in_a_serializable_database(server, schema):
    url = f"{server.url}?options=-c%20default_transaction_isolation%3Dserializable"
    with driver_factory(address_of(url, {"prefix": schema}), PostgresDriver) as open_driver:
        direct, *pooled = (open_driver() for _ in range(3))
        assert direct.database.run("SHOW transaction_isolation") == [["read committed"]]
        for each in pooled:  # behind a pooler, the setting stays
            each.database.run_script("RESET default_transaction_isolation")
        LeasesContract().test_threads_get_each_message_exactly_once(pooled)


def test_a_silent_server_ends_the_connection(driver, server, monkeypatch):
    monkeypatch.setattr(database, "REPLY_TIMEOUT", 0.02)
    monkeypatch.setattr(database, "WAIT_INTERVAL", 0.01)
    with server.connect(autocommit=False) as other:
        other.execute(f"LOCK {driver.schema.quoted}.messages")
        with pytest.raises(DriverError, match="no response"):
            put(driver, b"job")
    with pytest.raises(DriverError, match="closed"):
        driver.size("q")


def test_the_connection_works_after_ctrl_c_during_a_lease(driver, monkeypatch):
    put(driver, b"job")

    def interrupt(*_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    driver._readiness.watch(["q"])
    driver._poll(["q"])
    monkeypatch.setattr(driver._readiness, "next_poll", lambda _: float("inf"))
    monkeypatch.setattr(database, "_wait", interrupt)
    with pytest.raises(KeyboardInterrupt):
        lease(driver)
    assert driver.size("q") == 0
    driver.abandon()
    assert bodies(lease(driver)) == [b"job"]


def test_a_purge_and_a_deletion_continue_beyond_one_batch(driver):
    count = statements.BATCH_SIZE + 1
    driver.put([outgoing(delay=delay) for delay in (0, 60_000) for _ in range(count)])
    driver.put([outgoing(queue="other")])
    assert driver.purge("q") == count
    driver.delete("q")
    assert driver.run("SELECT queue FROM {schema}.messages") == [["other"]]
