"""An exception in a FastStream handler fails the test, wherever the application runs."""

from __future__ import annotations

import pytest

from ..support.installed import require_module
from ..support.platforms import skip_under_wine

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

TESTS = """
import asyncio, pytest
from faststream import AckPolicy
from faststream.exceptions import NackMessage, RejectMessage
from faststream.rabbit import RabbitBroker, RabbitQueue, TestRabbitBroker as InMemory

def service(url, *errors, policy=AckPolicy.REJECT_ON_ERROR):
    app, errors = RabbitBroker(url, logger=None), list(errors)

    @app.subscriber(RabbitQueue("orders", durable=True), ack_policy=policy)
    async def charge(order: int):
        if errors:
            raise errors.pop(0)

    return app

async def serve(app, is_started):
    async with app:
        await app.start()
        is_started.set()
        await asyncio.Event().wait()

@pytest.fixture(params=["own loop", "broker_consumer"])
def handle(request, broker, broker_consumer, broker_connection):
    def publish(*bodies):
        for body in bodies:
            broker_connection.Producer().publish(body, routing_key="orders")

    async def in_own_loop(app, bodies):
        async with app:
            await app.start()
            publish(*bodies)
            await broker.settle_async()

    def handle(*errors, bodies=(7,), expected=(), **options):
        app = service(broker.url, *errors, **options)
        if request.param == "own loop" and not expected:
            return asyncio.run(in_own_loop(app, bodies))
        broker_consumer(serve, app, is_started := threading.Event(), expected_errors=expected)
        is_started.wait()
        publish(*bodies)
        broker.settle()

    return handle

def test_success(handle): handle()
def test_signals(handle): handle(NackMessage(), RejectMessage())
def test_retry(handle): handle(KeyError(), policy=AckPolicy.NACK_ON_ERROR)
def test_expected_by_the_consumer(handle): handle(KeyError(), expected=LookupError)
@pytest.mark.broker(expected_errors=LookupError)
def test_expected_by_the_marker(handle): handle(KeyError())
def test_in_memory_broker_raises_by_itself(handle):
    async def publish():
        async with InMemory(service("amqp://unused", KeyError())) as app:
            await app.publish(7, "orders")

    handle()
    with pytest.raises(KeyError):
        asyncio.run(publish())

def test_red_for_an_exception(handle): handle(KeyError("amount"))
def test_red_although_another_message_succeeds(handle): handle(KeyError("amount"), bodies=[7, 7])
def test_red_for_an_invalid_body(handle): handle(bodies=["seven"])
def test_red_by_itself(handle): assert handle(KeyError("shown"))
"""


@skip_under_wine("FastStream requires pydantic, which Wine 8 cannot load")
def test_only_an_unexpected_exception_fails_its_test(project):
    require_module("faststream")
    options = "-Wignore", "-rf", "-ominibroker_timeout=30"
    result = project.run_in_subprocess(f"import threading\n{TESTS}", *options)
    result.assert_outcomes(passed=12, failed=8)
    assert all("::test_red_" in each for each in result.outlines if each.startswith("FAILED"))
    report = ["a FastStream handler raised KeyError('amount')", "*expected_errors=KeyError)*"]
    result.stdout.fnmatch_lines([*report, "a FastStream handler raised KeyError('shown')"])
