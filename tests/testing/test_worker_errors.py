"""An exception in a `Worker`'s handler fails the test, unless the test accounts for it."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from minibroker.testing import TestBroker
from minibroker_client import Connection, DoNotRetry, JobClient, Worker
from minibroker_client.exceptions import RemoteError

pytest_plugins = ["pytester"]


def worker_for(broker, *errors, retries=1):
    worker, errors = Worker(broker.url), list(errors)

    @worker.handler("orders", retries=retries, backoff=60)
    def charge(_order):
        if errors:
            raise errors.pop(0)

    return worker


@contextmanager
def first_attempt(*errors, **settings):
    with TestBroker(**settings) as broker, worker_for(broker, *errors), JobClient(broker) as client:
        client.send("orders", 7)
        broker.settle()
        yield broker, client


def test_exception_with_a_pending_retry_fails_the_test():
    text = "(?s)'orders' raised KeyError: 'card'.*retry is pending.*expected_errors=KeyError"
    with pytest.raises(AssertionError, match=text), first_attempt(KeyError("card")) as (broker, _):
        assert broker.dead_letters() == []


def test_dead_lettered_job_fails_the_test_with_its_traceback():
    with (
        pytest.raises(AssertionError, match=r"(?s)raised OSError in attempt 2.*errors\.pop"),
        first_attempt(KeyError(), OSError()) as (broker, _),
    ):
        broker.clock.advance("2m")


def test_job_that_succeeds_on_retry_passes():
    with first_attempt(KeyError()) as (broker, _):
        broker.clock.advance("2m")


def test_deliberate_and_expected_exceptions_pass():
    with first_attempt(DoNotRetry()), first_attempt(KeyError(), expected_errors=LookupError):
        pass


def fetch_without_ack(broker, _client):
    with Connection(broker) as connection:
        assert connection.channel().basic_get("orders.dead")


@pytest.mark.parametrize(
    "examine",
    [
        lambda broker, _: broker.messages("orders.dead"),
        lambda broker, _: broker.assert_dead_lettered(queue="orders"),
        lambda _, client: client.job_counts("orders"),
        lambda _, client: list(client.jobs("orders")),
        lambda _, client: client.purge("orders", state="failed"),
        fetch_without_ack,
    ],
)
def test_failure_that_the_test_examines_passes(examine):
    with first_attempt(KeyError(), KeyError()) as (broker, client):
        broker.clock.advance("2m")
        examine(broker, client)


def test_exception_that_reaches_a_caller_passes(broker):
    worker = worker_for(broker, KeyError(), retries=0)
    with worker, JobClient(broker) as client, pytest.raises(RemoteError):
        client.call("orders", 7, timeout=30)


def test_each_test_on_a_shared_broker_fails_only_for_its_own_jobs(project):
    result = project.run("""
        import pytest
        from minibroker_client import JobClient, Worker

        @pytest.fixture
        def charge(broker_server, broker_consumer):
            def charge(order, **options):
                worker = Worker(broker_server.url)
                worker.handler("orders", retries=0)(lambda order: 1 / order)
                broker_consumer(worker.run, stop=worker.stop, **options)
                with JobClient(broker_server) as client:
                    client.send("orders", order)
                broker_server.settle()

            return charge

        def test_raises(charge): charge(0)
        def test_succeeds(charge): charge(1)
        def test_allowed_for_the_consumer(charge): charge(0, expected_errors=ArithmeticError)
        @pytest.mark.broker(expected_errors=ZeroDivisionError)
        def test_allowed_for_the_test(charge): charge(0)
    """)
    result.assert_outcomes(passed=3, failed=1)
    result.stdout.fnmatch_lines(["*_ test_raises _*", "*raised ZeroDivisionError*"])


def test_an_own_test_broker_keeps_its_expected_errors_beside_the_fixtures(project):
    result = project.run("""
        import pytest
        from minibroker.testing import TestBroker
        from minibroker_client import JobClient, Worker

        @pytest.fixture
        def own():
            with TestBroker(expected_errors=ZeroDivisionError) as broker:
                yield broker

        def test_with_the_fixture(broker): pass

        @pytest.mark.parametrize("order", [0, "text"])
        def test_with_its_own(own, order):
            worker = Worker(own.url)
            worker.handler("orders")(lambda order: 1 / order)
            with worker, JobClient(own) as client:
                client.send("orders", order)
                own.settle()
    """)
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*raised TypeError*"])
