"""Shared fixtures for the real-client tests: a dedicated server."""

from __future__ import annotations

import pytest


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """On RabbitMQ a test gets another try: some libraries race with themselves when a channel is
    closed under them, and it is not their tests that we are here for. On MiniBroker there is none.
    """
    for item in items:
        callspec = getattr(item, "callspec", None)
        if callspec is not None and callspec.params.get("amqp_server") == "rabbitmq":
            item.add_marker(pytest.mark.flaky(reruns=2))
