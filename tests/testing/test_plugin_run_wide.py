"""The plugin's settings for a whole run: the clock, and the redirect of localhost."""

from __future__ import annotations

import socket

import pytest

pytest_plugins = ["pytester"]

CLOCKS = """
    import time
    import pytest
    from minibroker import ManualClock, SystemClock

    def test_both_brokers(broker, broker_server):
        kind = SystemClock if KIND == "system" else ManualClock
        assert type(broker.clock) is type(broker_server.clock) is kind

    def test_clock_fixture_of_the_shared_broker(broker_vhost, broker_clock):
        if KIND == "system":
            with pytest.raises(ValueError, match="clock='system'"):
                broker_clock.advance("1h")
            return
        broker_clock.advance("1h")
        now = broker_vhost.broker.clock.now()
        assert now == ManualClock().now() + 3_600_000
        assert (time.time() * 1000 == now) == (KIND == "shared")

    @pytest.mark.broker(clock="manual")
    def test_marker_overrides_the_option(broker):
        assert type(broker.clock) is ManualClock
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    ("kind", "arguments"),
    [
        ("manual", ()),
        ("system", ("-o", "minibroker_clock=system")),
        ("system", ("-o", "minibroker_clock=manual", "--minibroker-clock=system")),
        ("shared", ("--minibroker-clock=shared",)),
    ],
)
def test_clock_option_applies_to_every_broker(project, kind, arguments):
    tests = CLOCKS.replace("KIND", repr(kind))
    project.run(tests, *arguments).assert_outcomes(passed=3)


@pytest.mark.integration
def test_unknown_clock_is_rejected(project):
    result = project.run("def test_it(broker_server): pass", "--minibroker-clock=sundial")
    result.stdout.fnmatch_lines(["*minibroker_clock = sundial: expected one of*"])


@pytest.mark.integration
def test_marker_that_the_shared_broker_cannot_follow_is_reported(project):
    result = project.run(
        """
        import pytest

        @pytest.mark.broker(clock="system")
        def test_other_clock(broker_vhost): pass

        @pytest.mark.broker(memory_limit=1000)
        def test_other_setting(broker_server): pass

        @pytest.mark.broker(clock="manual", data=False)
        def test_same_settings(broker_server): pass

        @pytest.mark.broker(clock="system")
        def test_own_broker(broker, broker_server): pass
        """
    )
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(["*set minibroker_clock = system in the pytest configuration*"])
    assert "broker(memory_limit=...) does not apply to broker_server" in str(
        result.stdout.str() + result.stderr.str()
    )


LOCALHOST = """
    import socket
    import pytest

    def port():
        return socket.getaddrinfo("localhost", 5672)[0][4][1]

    AT_IMPORT = port()

    @pytest.fixture(scope="session")
    def probe():
        assert port() != 5672
        yield port()
        socket.create_connection(("localhost", 5672)).close()

    def test_wider_scopes_reach_the_shared_broker(probe, broker_server):
        assert AT_IMPORT == probe == broker_server.port

    def test_fixture_still_gives_a_test_its_own_broker(broker, broker_localhost):
        assert port() == broker.port != AT_IMPORT
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments",
    [
        ("--minibroker-localhost",),
        ("-o", "minibroker_localhost=true"),
        ("-o", "usefixtures=broker_localhost"),
    ],
)
def test_localhost_is_redirected_during_the_whole_run(project, arguments):
    project.run(LOCALHOST, *arguments).assert_outcomes(passed=2)
    assert socket.getaddrinfo("localhost", 5672)[0][4][1] == 5672


def test_run_wide_redirect_is_rejected_with_a_real_broker(project):
    result = project.run(LOCALHOST, "--minibroker-localhost", "--minibroker-real=amqp://", "--co")
    result.stderr.fnmatch_lines(
        ["*minibroker_localhost cannot be combined with --minibroker-real*"]
    )


@pytest.mark.integration
def test_option_that_a_unittest_case_ignores_causes_a_warning(project):
    tests = """
        from minibroker.testing import BrokerTestCase

        class Plain(BrokerTestCase):
            def test_broker(self):
                assert not self.broker.strict

        class Strict(BrokerTestCase):
            broker_settings = {"strict": True}

            def test_broker(self):
                assert self.broker.strict
    """
    project.run(tests).assert_outcomes(passed=2, warnings=0)
    result = project.run(tests, "--minibroker-strict")
    result.assert_outcomes(passed=2, warnings=1)
    result.stdout.fnmatch_lines(["*--minibroker-strict has no effect on Plain*broker_settings*"])


MODULE_LEVEL_CONNECTION = """
    import pika, pytest

    channel = pika.BlockingConnection().channel()

    def publish(key):
        channel.basic_publish("", key, b"")
"""


@pytest.mark.integration
@pytest.mark.parametrize("fixture", ["broker_server", "broker", ""])
def test_failed_test_report_shows_the_shared_broker(project, fixture):
    test = f"""
    def test_it({fixture}):
        assert publish("ordres")
    """
    result = project.run(MODULE_LEVEL_CONNECTION + test, "--minibroker-localhost")
    result.stdout.fnmatch_lines(["*- broker_server activity -*", "*'ordres': b'' -> no queue"])


@pytest.mark.integration
def test_failed_test_report_omits_a_shared_broker_that_the_test_cannot_reach(project):
    result = project.run("""
        def test_shared(broker_server):
            assert broker_server.connect().channel().publish("", "q", b"") == "fails"

        def test_own(broker):
            assert False
    """)
    assert result.stdout.str().count("- broker_server activity -") == 1


@pytest.mark.integration
def test_negative_assertion_notices_a_message_on_the_shared_broker(project):
    tests = """
    def test_wrong_broker(broker, broker_localhost):
        publish("orders")
        broker.assert_not_published(routing_key="orders")

    def test_earlier_and_other_messages(broker):
        publish("mail")
        broker.assert_not_published(routing_key="orders")

    def test_both_brokers_on_purpose(broker, broker_server):
        publish("orders")
        broker.assert_not_published(routing_key="orders")
    """
    result = project.run(MODULE_LEVEL_CONNECTION + tests, "--minibroker-localhost")
    result.assert_outcomes(passed=2, failed=1)
    output = result.stdout.str() + result.stderr.str()
    assert "can never match: such a message was published to broker_server" in output
