"""A FastStream application as a background consumer of the test kit."""

from __future__ import annotations

import pytest

from ...support.installed import require_module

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
def test_exception_is_raised_when_the_broker_closes_unless_it_is_expected(broker, body, error):
    deliver(broker, service_for(broker, fail), body, expected_errors=error)
    for _ in range(2):
        deliver(broker, service_for(broker, fail), body)
    with pytest.raises(AssertionError, match="a FastStream handler raised") as raised:
        broker.close()
    assert str(raised.value).count("handler raised") == 1


def test_exception_that_a_middleware_handles_is_not_recorded(broker):
    middleware = faststream.ExceptionMiddleware(handlers={KeyError: lambda _: None})
    deliver(broker, service_for(broker, fail, [middleware]))
    broker.close()  # raises for a recorded exception


@pytest.mark.parametrize("name", ["AckMessage", "RejectMessage", "StopConsume"])
def test_instruction_to_faststream_is_not_recorded(broker, name):
    def instruct(_):
        raise getattr(exceptions, name)

    deliver(broker, service_for(broker, instruct))
    broker.close()  # raises for a recorded exception
