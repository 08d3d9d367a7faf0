"""Sockets that Redis has closed, as it does after its idle `timeout`, are reopened."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import redis

from minibroker_client.backends.redis import RedisDriver, acks, pool

from ....support.waiting import wait_until
from ..drivers import declare, driver_factory, put
from .conftest import limited_user
from .continuity import assert_continues, hold_messages


def close_sockets(admin, driver):
    for connection in driver._master.pool._sources:
        host, port = connection._sock.getsockname()[:2]
        admin.client.client_kill(f"{host}:{port}")


@pytest.fixture(autouse=True)
def _always_idle(monkeypatch):
    monkeypatch.setattr(pool, "MIN_IDLE_TIMEOUT", 0)


@pytest.mark.parametrize("interval", [0, 3600], ids=["with replies", "silent"])
def test_every_operation_works_after_the_sockets_were_closed(with_queue, monkeypatch, interval):
    monkeypatch.setattr(acks, "REPORT_INTERVAL", interval)
    admin, driver = with_queue(), with_queue()
    held = hold_messages(driver)
    sent = driver._acks.pending
    wait_until(lambda: admin.renew(sent) == sent, "the acks")
    close_sockets(admin, driver)
    assert_continues(driver, held)


def test_a_socket_that_is_closed_just_before_a_publish_is_replaced(open_driver, monkeypatch):
    driver = open_driver()
    declare(driver)
    for connection in driver._master.pool._sources:
        monkeypatch.setattr(connection, "can_read", lambda *_, **__: False)
    close_sockets(open_driver(), driver)
    put(driver, b"1")
    assert driver.size("q") == 1


def test_each_new_socket_calls_the_password_function(open_driver, address, caplog):
    admin, passwords = open_driver(), ["x"]
    user = replace(address, userid=admin.prefix, password="x", password_function=passwords.pop)
    with limited_user(admin, address, "~*"), driver_factory(user, RedisDriver) as open_as_user:
        driver = open_as_user()
        declare(driver)
        admin.client.execute_command(f"ACL SETUSER {admin.prefix} resetpass >y")
        passwords.append("y")
        for function_fails in (False, True):
            close_sockets(admin, driver)
            put(driver, b"1")
            assert ("the password function failed" in caplog.text) is function_fails


def test_sockets_are_opened_with_redis_py_before_5_3():
    source = SimpleNamespace(get_connection=lambda command_name: command_name)
    assert pool.SocketPool(redis, SimpleNamespace(connection_pool=source)).get_connection()
