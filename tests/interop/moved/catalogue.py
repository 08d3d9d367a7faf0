"""The Kombu integration tests that run with changed imports, and the tests that are excluded.

Data only; `test_suite` runs them.
"""

from __future__ import annotations

from dataclasses import dataclass, field

__all__ = ["AMQP", "OTHERS", "VERSION", "Run"]

VERSION = "5.7.0"


@dataclass(frozen=True, slots=True)
class Run:
    """Tests on one server."""

    scheme: str
    file: str
    passes: int
    """How many have to pass."""
    chosen: str = ""
    """Which of them, as `pytest -k` has it."""
    plugin: str = "as_kombu"
    left_out: dict[str, str] = field(default_factory=dict)
    """Tests that fail, by class and name, and why they have to."""


COMMON = "BasicFunctionality or BaseExchangeTypes or RedisPriority or RedisMessage or SQSMessage"
"""What is made of `common.py`; the rest tests how Kombu speaks to these systems."""
LOOKS_INSIDE = {
    "test_PyAMQPEventLoop::test_ack_from_another_thread": "runs Kombu's own event loop",
    "test_PyAMQPConsumerRevive::test_revive_resumes_active_queue_only": (
        "looks at a private dictionary of the consumer, and cuts the socket inside of py-amqp"
    ),
}
REDIS_PY = {
    "test_RedisBasicFunctionality::test_failed_connection__ConnectionError": (
        "wants the exception of redis-py: ours is in connection.connection_errors"
    )
}
NINE_COMES_FIRST = {
    f"test_RedisPriority::test_{name}[{options}]": (
        "9 comes first on all transports, and with envelope='kombu' 0 on Redis: see below"
    )
    for name in (
        "publish_consume", "publish_requeue_consume", "simple_queue_publish_consume",
        "simple_buffer_publish_consume",
    )
    for options in ("None", "connection1")
}  # fmt: skip

AMQP = Run("amqp", "test_py_amqp", 49, left_out=LOOKS_INSIDE)
OTHERS = (
    Run("memory", "test_common_part", 29),
    Run("file", "test_common_part", 29),
    Run("redis", "test_redis", 40, COMMON, left_out=REDIS_PY | NINE_COMES_FIRST),
    Run("redis", "test_redis", 8, "RedisPriority", "with_envelope"),
    Run("sqs", "test_sqs", 22, COMMON),
    Run("mongodb", "test_mongodb", 26),
)
