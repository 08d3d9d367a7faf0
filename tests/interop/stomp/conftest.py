"""Fixtures that run a test against MiniBroker and, in the `full` tier, against RabbitMQ 4.2."""

import pytest

from ...management.web_ui.browser import (  # noqa: F401 -- fixtures and their hook
    chromium,
    open_page,
    pytest_runtest_teardown,
)
from ...support.servers.shared import reserved_server
from .servers import on_minibroker, on_rabbitmq


@pytest.fixture(params=["minibroker", pytest.param("rabbitmq", marks=pytest.mark.full)])
def target(request):
    """Yield an empty virtual host."""
    if request.param == "minibroker":
        with on_minibroker() as found:
            yield found
    else:
        with reserved_server("rabbitmq-stomp") as node, on_rabbitmq(node) as found:
            yield found
