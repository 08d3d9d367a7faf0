"""The `unittest` base classes."""

from __future__ import annotations

import unittest
from typing import ClassVar

import pika

from minibroker.testing import AsyncBrokerTestCase, BrokerTestCase, TestBroker


class Sample(BrokerTestCase):
    """A test case that the tests below run. Pytest does not collect it."""

    __test__ = False
    broker_settings: ClassVar = {"profile": "rabbitmq-3.10"}
    brokers: ClassVar[list[TestBroker]] = []

    def test_a_message_is_seen(self) -> None:
        with pika.BlockingConnection(pika.URLParameters(self.broker_url)) as connection:
            connection.channel().queue_declare("q")
            connection.channel().basic_publish("", "q", b"1")
            self.broker.settle()
            self.broker.assert_queue("q", bodies=[b"1"])
        self.broker_connection().SimpleQueue("other").put("hi")
        assert self.broker_clock.now() == self.broker.clock.now()
        assert self.broker.profile.name == "rabbitmq-3.10"
        self.brokers.append(self.broker)

    def test_failing_assertion(self) -> None:
        self.broker.assert_published(routing_key="nowhere")


class AsyncSample(AsyncBrokerTestCase):
    """An asyncio test case that the tests below run. Pytest does not collect it."""

    __test__ = False

    async def test_a_coroutine_waits(self) -> None:
        await self.broker.settle_async()


def run(case: unittest.TestCase) -> unittest.TestResult:
    result = unittest.TestResult()
    case.run(result)
    return result


def test_broker_is_closed_after_the_test() -> None:
    Sample.brokers.clear()
    assert run(Sample("test_a_message_is_seen")).wasSuccessful()
    assert Sample.brokers[0].closed


def test_failed_assertion_counts_as_a_failure_and_not_an_error() -> None:
    result = run(Sample("test_failing_assertion"))
    assert not result.errors
    assert "no message was published with routing_key='nowhere'" in result.failures[0][1]


def test_async_test_case_has_a_broker() -> None:
    assert run(AsyncSample("test_a_coroutine_waits")).wasSuccessful()
