"""A project may have its own fixture named `broker`."""

from __future__ import annotations

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

TESTS = """
    import socket
    import pytest
    from minibroker.testing import TestBroker

    def port():
        return socket.getaddrinfo("localhost", 5672)[0][4][1]

    class TestFramework:
        @pytest.fixture
        def broker(self):
            return port()

        def test_it(self, broker_localhost, broker, broker_kit, broker_url, broker_connection):
            assert broker == port() == broker_kit.port and broker_url == broker_kit.url

        def test_consumer(self, broker, broker_consumer):
            broker_consumer(int, consumes=False)

    class TestFrameworkThatUsesTheKit:
        @pytest.fixture
        def settings(self, broker_url):
            return broker_url

        @pytest.fixture
        def broker(self, settings):
            return settings

        def test_it(self, broker_localhost, broker_url, broker, broker_kit):
            assert broker == broker_url == broker_kit.url and port() == broker_kit.port

    class TestOwnTestBroker:
        @pytest.fixture(params=["rabbitmq-3.13", "rabbitmq-4.2"])
        def broker(self, request):
            with TestBroker(profile=request.param) as self.own:
                yield self.own

        def test_it(self, broker_localhost, broker_url):
            assert broker_url == self.own.url and port() == self.own.port
"""


def test_other_fixtures_use_the_projects_broker_only_if_it_is_a_test_broker(project):
    project.run(TESTS).assert_outcomes(passed=5)
