"""A FastStream application as a background consumer of the test kit."""

from __future__ import annotations

import pytest

from minibroker.testing.consumers.errors import handler_errors

from ...support.installed import require_module

pytest_plugins = ["pytester"]
faststream = require_module("faststream")
exceptions = require_module("faststream.exceptions")
rabbit = require_module("faststream.rabbit")
pytestmark = pytest.mark.filterwarnings("default", "error::minibroker.common.advice.UsageWarning")


def service_for(broker, work, middlewares=()):
    service = rabbit.RabbitBroker(broker.url, logger=None, middlewares=middlewares)

    @service.subscriber(rabbit.RabbitQueue("orders", durable=True))
    async def handle(order: int):
        work(order)

    return service


def deliver(broker, service, body=b"7", **options):
    app = faststream.FastStream(service, logger=None)
    with broker.consumers() as run:
        run(app.run, stop=app.exit, **options)
        broker.connect().channel().publish("", "orders", body)
        broker.settle()


def fail(order):
    raise KeyError(order)


def test_application_runs_twice(broker):
    received = []
    service = service_for(broker, received.append)
    deliver(broker, service)
    deliver(broker, service)
    assert received == [7, 7]


@pytest.mark.parametrize(("body", "error"), [(b"7", KeyError), (b"seven", ValueError)])
def test_exception_causes_no_warning_and_is_recorded_unless_it_is_expected(broker, body, error):
    deliver(broker, service_for(broker, fail), body, expected_errors=error)
    assert not handler_errors
    for _ in range(2):
        deliver(broker, service_for(broker, fail), body)
    assert len(handler_errors) == 1


def test_exception_that_a_middleware_handles_is_not_recorded(broker):
    middleware = faststream.ExceptionMiddleware(handlers={KeyError: lambda _: None})
    deliver(broker, service_for(broker, fail, [middleware]))
    assert not handler_errors


@pytest.mark.parametrize("name", ["AckMessage", "RejectMessage", "StopConsume"])
def test_instruction_to_faststream_is_not_recorded(broker, name):
    def instruct(_):
        raise getattr(exceptions, name)

    deliver(broker, service_for(broker, instruct))
    assert not handler_errors


SUITE = """
import pytest
from faststream import FastStream
from faststream.rabbit import RabbitBroker, RabbitQueue

@pytest.mark.parametrize(("amount", "passes"), [(-1, True), (-2, False), (3, False)])
def test_order(broker, broker_consumer, amount, passes):
    service = RabbitBroker(broker.url, logger=None)

    @service.subscriber(RabbitQueue("orders", durable=True))
    async def handle(amount: int):
        if amount < 0:
            raise ValueError(f"invalid amount {amount}")

    app = FastStream(service, logger=None)
    broker_consumer(app.run, stop=app.exit)
    broker.connect().channel().publish("", "orders", b"%d" % amount)
    broker.settle()
    assert passes
"""


def test_exception_is_shown_only_in_the_report_of_its_own_failed_test(pytester):
    pytester.makepyfile(SUITE)
    result = pytester.runpytest_subprocess("-W", "error::UserWarning", "-p", "no:asyncio")
    result.assert_outcomes(passed=1, failed=2)
    shown = [line for line in result.outlines if line.startswith("ValueError: invalid amount")]
    assert shown == ["ValueError: invalid amount -2"]
