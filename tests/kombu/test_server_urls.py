"""A URL that names a server never selects an in-process broker silently."""

from __future__ import annotations

import re
from importlib import import_module
from typing import Any

import pytest

from minibroker.kombu import use

kombu: Any = import_module("kombu")


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("minibrokers://localhost", "amqps://localhost/"),
        ("minibroker+redis://:secret@localhost/0", "use redis://"),
        ("minibroker+amqp://localhost", "use amqp://"),
        ("minibroker+unix:///broker.sock", "use amqp://"),
        ("minibroker+files:///data", "minibroker+file:///"),
        ("minibroker://127.0.0.1:4567/", "amqp://127.0.0.1:4567/ "),
        ("minibroker://guest:secret@localhost:5672//", "amqp://guest:PASSWORD@localhost:5672/"),
        ("minibroker://127.0.0.1", "amqp://127.0.0.1/"),
        ("minibroker://[::1]", "amqp://[::1]/"),
        ("minibroker://localhost:1;minibroker://localhost:2", "amqp://localhost:1/"),
        ("minibroker://orders.test", "amqp://orders.test/"),
        ("minibroker://guest:secret@orders", "minibroker+memory://name"),
    ],
)
def test_server_url_is_rejected_with_the_right_url(url, advice):
    for connection in (kombu.Connection(url), kombu.Connection(url).clone()):
        with pytest.raises(ValueError, match=re.escape(advice)) as raised:
            connection.Producer().publish("a", retry=True)
        assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    "url", ["minibroker://orders", "minibroker://localhost//", "minibroker+memory://127.0.0.1:4567"]
)
def test_broker_name_connects(url):
    with kombu.Connection(url) as connection:
        connection.connect()


def test_use_overrides_a_server_url(broker):
    with use(broker), kombu.Connection("minibroker://localhost:4567") as connection:
        assert connection.connection.broker is broker


def test_failover_to_a_broker_name_ignores_the_previous_port():
    with kombu.Connection("amqp://localhost:1;minibroker://orders") as connection:
        connection.maybe_switch_next()
        assert connection.connection.broker_name == "orders"


@pytest.mark.parametrize("url", ["minibroker://localhost:4567", "minibroker+file:///data"])
def test_result_backend_url_is_rejected_with_the_right_url(url):
    celery = pytest.importorskip("celery")
    with (
        celery.Celery(broker="minibroker://", backend=url, set_as_current=False) as app,
        pytest.raises(celery.exceptions.ImproperlyConfigured, match="use rpc://"),
    ):
        app.send_task("add")
