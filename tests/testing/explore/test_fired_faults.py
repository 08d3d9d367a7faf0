"""A point counts only if its fault has fired, and a test's clean-up does not remove that fault."""

from __future__ import annotations

import re

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

CHARGES = """
    from minibroker.testing.control import Target, control_handler

    def request(broker, method, path):
        return control_handler(Target(broker, broker.server))(method, path, {{}})

    @pytest.mark.broker_explore(exclude_faults=["crash", "restart"])
    def test_it(broker, start):
        {clean_up}
        charges = []
        start(charges.append)
        with broker.connect() as connection:
            connection.channel().publish("", "orders", b"7")
        broker.settle()
        assert len({charges}) == 1
"""
CLEAN_UPS = {
    "empty": "broker.empty()",
    "reset": "broker.reset()",
    "clear": "broker.faults.clear()",
    "virtual host": "with broker.fresh_vhost(): pass",
    "HTTP empty": "request(broker, 'POST', '/empty')",
    "HTTP reset": "request(broker, 'POST', '/reset')",
    "HTTP clear": "assert not request(broker, 'DELETE', '/faults')['waiting']",
}


@pytest.mark.parametrize("name", CLEAN_UPS)
@pytest.mark.parametrize(
    ("charges", "result"),
    [("charges", "1 problem found"), ("set(charges)", "no problem found*")],
    ids=["broken", "correct"],
)
def test_clean_up_keeps_the_explored_fault(explore, name, charges, result):
    tests = CHARGES.format(clean_up=CLEAN_UPS[name], charges=charges)
    explore(tests).stdout.fnmatch_lines([f"1 point explored*: {result}"])


@pytest.mark.parametrize(("charges", "problems"), [("charges", 1), ("set(charges)", 0)])
def test_consumer_of_a_session_fixture_survives_a_failed_rerun(explore, charges, problems):
    tests = f"""
        from minibroker_client import Connection

        charges = []

        @pytest.fixture(scope="session")
        def application(broker_server):
            def reconnect_slowly():
                while not stop.is_set():
                    with suppress(MiniBrokerClientError):
                        consume(broker_server, charges.append, stop=stop)
                    stop.wait(0.1)

            with broker_server.consumers() as run:
                run(reconnect_slowly, stop=(stop := threading.Event()).set)
                yield broker_server

        @pytest.fixture
        def emptied(application):
            application.empty(), charges.clear()
            return application

        @pytest.mark.broker_explore(exclude_faults=["crash", "restart"])
        @pytest.mark.parametrize("repeat", range(2))
        def test_it(emptied, repeat):
            with Connection(emptied) as connection:
                connection.Producer().publish(7, "orders")
            emptied.settle()
            assert list({charges}) == [7]
    """
    result = explore(tests)
    assert (
        re.findall(r"(?m)^\d\. (.*)", result.stdout.str()) == ["not idempotent (orders)"] * problems
    )
    result.stdout.fnmatch_lines(["2 points explored in 2 tests*"])


def test_own_faults_are_noticed_after_a_fixture_has_cleared_the_history(explore):
    tests = """
        @pytest.fixture
        def emptied(broker_server):
            broker_server.empty()
            return broker_server

        @pytest.mark.parametrize("repeat", range(2))
        def test_it(emptied, repeat):
            emptied.faults.after(publish=1).nack()
            send(emptied, 7)
    """
    expected = ["not explored, because it injects faults of its own:", "*[[]0]", "*[[]1]"]
    explore(tests).stdout.fnmatch_lines(expected, consecutive=True)


def test_restart_that_the_end_of_the_broker_prevents_does_not_count(explore, monkeypatch):
    monkeypatch.setattr(
        "minibroker.testing.faults.when_idle.WhenIdleFaults._apply", lambda *_: None
    )
    tests = """
        def test_it(broker):
            send(broker, 7)
    """
    result = explore(tests, "--minibroker-case=restart-after-publish:orders:1")
    result.stdout.fnmatch_lines(["nothing was explored", "*1 skipped: *did not take effect"])
