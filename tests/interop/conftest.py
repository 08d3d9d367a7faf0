"""Marks and fixtures for the interoperability tests that run on a third-party server."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ..support.servers.shared import rabbitmq_vhost

HERE = Path(__file__).parent
THIRD_PARTY_CLIENT_TESTS = (
    "frameworks/",
    "languages/",
    "management/test_patterns.py",
    "management/test_pyrabbit.py",
    "management/test_rabbitmqadmin.py",
    "python/",
    "test_mqtt.py",
)
"""Tests that run no MiniBroker code if one of `SERVER_FIXTURES` selects another server."""
SERVER_FIXTURES = ("amqp_server", "managed", "mqtt_port")


@pytest.hookimpl(tryfirst=True)  # before -m selects tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the cases that only run a third-party client on a third-party server as `full`."""
    for item in items:
        params = item.callspec.params if hasattr(item, "callspec") else {}
        if params.get("amqp_server") == "rabbitmq":
            # Some libraries have internal races when the server closes a channel. A failure on
            # MiniBroker is never retried.
            item.add_marker(pytest.mark.flaky(reruns=2))
        if (
            any(params.get(name) in ("rabbitmq", "mosquitto") for name in SERVER_FIXTURES)
            and item.path.is_relative_to(HERE)
            and item.path.relative_to(HERE).as_posix().startswith(THIRD_PARTY_CLIENT_TESTS)
        ):
            item.add_marker(pytest.mark.full)


@pytest.fixture
def rabbitmq_url() -> Iterator[str]:
    """Yield the URL of a RabbitMQ virtual host that no other test uses."""
    with rabbitmq_vhost() as url:
        yield url
