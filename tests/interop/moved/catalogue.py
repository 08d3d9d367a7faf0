"""The Kombu integration tests that run with changed imports, and the tests that are excluded.

Data only; `test_suite` runs them.
"""

from __future__ import annotations

from dataclasses import dataclass, field

__all__ = ["AMQP", "OTHER_TRANSPORTS", "VERSION", "Run"]

VERSION = "5.7.0"


@dataclass(frozen=True, slots=True)
class Run:
    """A selection of Kombu's tests for one transport."""

    scheme: str
    file: str
    passes: int
    """The number of tests that must pass."""
    selection: str = ""
    """A `pytest -k` expression."""
    plugin: str = "as_kombu"
    expected_failures: dict[str, str] = field(default_factory=dict)
    """The reason for each expected failure, by class and test name."""


COMMON = "BasicFunctionality or BaseExchangeTypes or RedisPriority or RedisMessage or SQSMessage"
"""Selects the tests from Kombu's `common.py`. The rest test its transport internals."""
USES_INTERNALS = {
    "test_PyAMQPEventLoop::test_ack_from_another_thread": "runs Kombu's own event loop",
    "test_PyAMQPConsumerRevive::test_revive_resumes_active_queue_only": (
        "reads a private consumer attribute and closes py-amqp's internal socket"
    ),
}
DROPS_A_MESSAGE = {
    "test_PyAMQPConnectionPool::test_publish_confirm_does_not_block": (
        "publishes to the name of a queue that does not exist, which raises here"
    )
}
REDIS_PY = {
    "test_RedisBasicFunctionality::test_failed_connection__ConnectionError": (
        "reads the error classes from Kombu's own Redis transport"
    )
}
PRIORITY_ORDER = {
    f"test_RedisPriority::test_{name}[{options}]": (
        "priority 9 is delivered first, except on Redis with envelope='kombu' (run below)"
    )
    for name in (
        "publish_consume", "publish_requeue_consume", "simple_queue_publish_consume",
        "simple_buffer_publish_consume",
    )
    for options in ("None", "connection1")
}  # fmt: skip

AMQP = Run("amqp", "test_py_amqp", 48, expected_failures=USES_INTERNALS | DROPS_A_MESSAGE)
OTHER_TRANSPORTS = (
    Run("memory", "test_common_part", 29),
    Run("file", "test_common_part", 29),
    Run(
        "redis",
        "test_redis",
        40,
        COMMON,
        "with_prefix",
        expected_failures=REDIS_PY | PRIORITY_ORDER,
    ),
    Run("redis", "test_redis", 8, "RedisPriority", "with_envelope"),
    Run("sqs", "test_sqs", 22, COMMON, "with_prefix"),
    Run("mongodb", "test_mongodb", 26),
)
