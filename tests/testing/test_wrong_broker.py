"""A test that has a test broker fails before it reaches another one on the standard port."""

from __future__ import annotations

import socket

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

TESTS = """
import asyncio, contextlib, socket, aio_pika, pika, pytest
from minibroker.testing import BrokerTestCase
from minibroker_client import Connection

PORT = {port}
URL = f"amqp://localhost:{{PORT}}"
CLIENTS = {{
    "own": lambda: Connection(URL).connect().close(),
    "pika": lambda: pika.BlockingConnection(pika.URLParameters(URL)).close(),
    "aio-pika": lambda: asyncio.run(aio_pika.connect_robust(URL)),
    "socket": lambda: socket.create_connection(("127.0.0.1", PORT)).close(),
}}

def hidden(client="own"):
    with contextlib.suppress(Exception):
        CLIENTS[client]()

@pytest.fixture
def application():
    hidden()

@pytest.mark.parametrize("client", CLIENTS)
def test_red_although_the_error_is_hidden(broker, client): hidden(client)
def test_red_in_an_endless_loop(broker):
    while True:
        hidden("socket")
def test_red_with_the_error(broker_url): CLIENTS["own"]()
def test_red_in_an_earlier_fixture(application, broker): pass
def test_red_on_a_shared_broker(broker_vhost): hidden()

class TestCase(BrokerTestCase):
    def test_red_without_fixtures(self):
        hidden()

def test_redirected(broker, broker_localhost): CLIENTS["own"]()
def test_own_url(broker): Connection(broker.url).connect().close()
def test_without_a_test_broker(): CLIENTS["socket"]()

class TestOwnFixture:
    @pytest.fixture
    def broker(self): pass
    def test_it(self, broker): CLIENTS["socket"]()
"""


def test_standard_port_is_blocked_only_beside_a_test_broker(project, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as developers:
        port = developers.getsockname()[1]
        for module in "kit_broker", "plugin_checks", "unittest_cases":
            monkeypatch.setattr(f"minibroker.testing.{module}.AMQP_PORT", port)
        result = project.run(TESTS.format(port=port), "-Wignore", "-rf")
        result.assert_outcomes(passed=4, failed=9)
        assert all("::test_red_" in each for each in result.outlines if each.startswith("FAILED"))
        result.stdout.fnmatch_lines([f"*tried to connect to localhost:{port}: pass it broker.url*"])
        developers.setblocking(False)
        for _ in range(2):  # from the two tests that have no test broker
            developers.accept()[0].close()
        with pytest.raises(BlockingIOError):
            developers.accept()
