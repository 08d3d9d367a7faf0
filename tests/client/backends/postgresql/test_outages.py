"""Statements that the client gives up on."""

import os
import stat
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from minibroker_client.backends.postgresql import PostgresDriver, database
from minibroker_client.remote.driver import DriverError

from ....support.forking import FORK_MARKS, run_in_fork
from ....support.installed import require_module
from ....support.servers.postgresql import PgBouncer, PostgresServer
from ....support.waiting import TIMEOUT, wait_until
from ..drivers import driver_factory, lease, put
from ..namespaces import address_of
from .admin import run

pytestmark = FORK_MARKS
WAITING = "SELECT pid FROM pg_locks WHERE relation = '{schema}.messages'::regclass AND NOT granted"


def open_through(stack, server, schema):
    address = address_of(server.url, {"prefix": schema})
    return stack.enter_context(driver_factory(address, PostgresDriver))()


@pytest.fixture
def cancellation():
    if not require_module("psycopg").capabilities.has_cancel_safe():
        pytest.skip("cancelling requires libpq 17")


@pytest.fixture(params=["direct", pytest.param("pooled", marks=pytest.mark.integration)])
def routed(request, server, schema, stack, tmp_path):
    """Return a driver that is connected directly, or through a pool of one connection."""
    if request.param == "pooled":
        if server.service:
            pytest.skip("PgBouncer has no credentials for a real service")
        server = stack.enter_context(PgBouncer(tmp_path, server, default_pool_size=1))
    return open_through(stack, server, schema)


def lock_messages(stack, server, schema):
    holder = stack.enter_context(server.connect(autocommit=False))
    holder.execute(f"LOCK {schema}.messages")
    return holder


def interrupt(call, is_due):
    """Raise `KeyboardInterrupt` in a call that waits for the server, once `is_due()` is true."""

    def wait(*_):
        wait_until(is_due)
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(database, "_wait", wait)
        with pytest.raises(KeyboardInterrupt):
            call()


def time_out(driver, call, is_due):
    def wait(*_):
        wait_until(is_due)
        patch.undo()
        return []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(database, "REPLY_TIMEOUT", 0)
        patch.setattr(database, "_wait", wait)
        with pytest.raises(DriverError, match="no response"):
            call()


def close_from_another_thread(driver, call, is_due):
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(call)
        wait_until(is_due)
        driver.close()
        assert isinstance(running.exception(TIMEOUT), DriverError)


def interrupt_and_close(driver, call, is_due):
    interrupt(call, is_due)
    driver.close()


GIVING_UP = pytest.mark.parametrize(
    "give_up", [time_out, close_from_another_thread, interrupt_and_close]
)


@GIVING_UP
def test_an_abandoned_statement_is_cancelled(
    cancellation, routed, server, schema, address, stack, give_up
):
    holder = lock_messages(stack, server, schema)
    give_up(routed, lambda: put(routed, b"job"), lambda: run(address, WAITING))
    wait_until(lambda: not run(address, WAITING), "the cancellation")
    holder.commit()
    assert run(address, "SELECT body FROM {schema}.messages") == []


def test_closing_from_a_signal_handler_cancels_the_statement(
    cancellation, driver, server, schema, address, stack, monkeypatch
):
    def wait(*given):
        monkeypatch.undo()
        wait_until(lambda: run(address, WAITING))
        driver.close()
        return database._wait(*given)

    lock_messages(stack, server, schema)
    monkeypatch.setattr(database, "_wait", wait)
    with pytest.raises(DriverError):
        driver.size("q")
    wait_until(lambda: not run(address, WAITING), "the cancellation")


@GIVING_UP
def test_an_ack_is_not_cancelled(routed, server, schema, address, stack, give_up):
    put(routed, b"job")
    leased, holder = lease(routed), lock_messages(stack, server, schema)
    give_up(routed, lambda: routed.ack(leased), lambda: run(address, WAITING))
    holder.commit()
    wait_until(lambda: not run(address, "SELECT id FROM {schema}.messages"), "the ack")


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_an_ordinary_close_sends_no_cancel_request(
    driver, server, schema, address, stack, monkeypatch, is_in_flight
):
    monkeypatch.setattr(database, "WAIT_INTERVAL", 10 * TIMEOUT)
    monkeypatch.setattr(database.Database, "_cancel", lambda _: pytest.fail("cancelled"))
    put(driver, b"first")
    if is_in_flight:
        holder = lock_messages(stack, server, schema)
        interrupt(lambda: put(driver, b"second"), lambda: True)
        holder.commit()
    driver.close()
    assert len(run(address, "SELECT id FROM {schema}.messages")) == 1 + is_in_flight


def test_a_forked_child_leaves_its_parents_statement_alone(driver, server, schema, address, stack):
    put(driver, b"first")
    holder = lock_messages(stack, server, schema)
    interrupt(lambda: put(driver, b"second"), lambda: run(address, WAITING))
    assert run_in_fork(driver.close) == "None"
    holder.commit()
    assert driver.size("q") == 2


def test_a_forked_child_does_not_keep_the_session_open(driver):
    def has_socket():
        return stat.S_ISSOCK(os.fstat(driver.database._socket).st_mode)

    assert (run_in_fork(has_socket), has_socket()) == ("False", True)
    put(driver, b"after the fork")


def test_a_libpq_that_can_only_block_does_not_cancel(
    driver, server, schema, address, stack, monkeypatch
):
    capabilities = require_module("psycopg").capabilities
    monkeypatch.setattr(capabilities, "has_cancel_safe", lambda **_: False)
    lock_messages(stack, server, schema)
    interrupt_and_close(driver, lambda: put(driver, b"job"), lambda: run(address, WAITING))
    assert run(address, WAITING)


@pytest.mark.integration
@pytest.mark.parametrize("is_pooled", [False, True])
def test_closing_does_not_wait_for_a_frozen_server(schema, stack, tmp_path, monkeypatch, is_pooled):
    monkeypatch.setattr(database, "CANCEL_TIMEOUT", 0.2)
    server = stack.enter_context(PostgresServer(tmp_path))
    entrance = stack.enter_context(PgBouncer(tmp_path, server)) if is_pooled else server
    driver = open_through(stack, entrance, schema)
    server.pause()
    interrupt_and_close(driver, lambda: driver.size("q"), lambda: True)
    server.resume()
    wait_until(lambda: all(each.name != "minibroker-cancel" for each in threading.enumerate()))
    # PgBouncer 1.18 crashes if a client disconnects while its cancel request is being forwarded.
    assert open_through(stack, entrance, schema).size("q") == 0
