"""The test suites published with client libraries: how to run each, and which tests are excluded.

Data only; `runner` runs them. RabbitMQ's results come from running the same suites on 3.10.8.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ...support.servers.rabbitmq import VERSION

__all__ = ["CHECKOUT", "DEPENDENCIES", "SUITES", "Suite", "local_file"]

ROOT = Path(__file__).parents[3]
CHECKOUT = {"PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'client'}"}
"""The environment that makes this checkout importable in a suite."""
DEPENDENCIES = ("lz4", "msgpack", "regex", "sortedcontainers")
"""This checkout's runtime dependencies."""

RERUN_IF_FLAKY = (
    "--reruns=2",
    "--only-rerun=Timeout",
    "--only-rerun=not all publishes were completed",
)
"""Options that rerun a test if its timeout is too short for a busy machine."""

Environment = Callable[[str, int], dict[str, str]]
"""Returns the environment variables for a broker's host and port."""


@dataclass(frozen=True, slots=True)
class Suite:
    """A package's published test suite."""

    name: str
    """The package name on PyPI."""
    version: str
    paths: tuple[str, ...]
    """The test paths in the unpacked source."""
    passes: int
    """The number of tests that must pass."""
    environment: Environment
    options: tuple[str, ...] = ()
    """Further arguments for pytest."""
    requirements: tuple[str, ...] = ()
    """Test dependencies other than the package itself."""
    files: dict[str, str] = field(default_factory=dict)
    """Files that are missing from the source, or that replace its container setup."""
    appended: dict[str, str] = field(default_factory=dict)
    """Text to append to files in the source."""
    expected_failures: dict[str, str] = field(default_factory=dict)
    """The reason for each expected failure, by test ID."""
    management: str | None = None
    """The environment variable from which the suite reads the HTTP API's URL."""
    replaces_kombu: bool = False
    """Whether the suite's Kombu imports are changed to `minibroker_client`."""


def local_file(name: str) -> str:
    """Read a file in this folder, for copying into a suite."""
    return Path(__file__).with_name(name).read_text(encoding="utf-8")


def _too_big(*tests: str) -> dict[str, str]:
    """Return the tests as expected failures on RabbitMQ 4.0 and later."""
    why = "the message exceeds RabbitMQ 4's limit of 16 MiB"
    return {} if VERSION.startswith("3.") else dict.fromkeys(tests, why)


AIORMQ_TOO_BIG = _too_big(
    *(
        f"tests.test_channel::test_big_message[amqp_channel{number}-{url}]"
        for number in (0, 1)
        for url in ("amqp", "amqp-named")
    )
)
AIORMQ_NOT_UTF_8 = dict.fromkeys(
    (
        f"tests.test_invalid_content_header::{test}[{url}{no_ack}-{field} is not UTF-8]"
        for test, no_ack in (
            ("test_basic_get_raises_and_message_is_rejected", "-False"),
            ("test_basic_get_raises_and_message_is_rejected", "-True"),
            ("test_consumer_channel_closes_and_message_is_rejected", ""),
            ("test_no_ack_consumer_channel_closes", ""),
            ("test_rejected_message_is_dead_lettered", ""),
        )
        for url in ("amqp", "amqp-named")
        for field in ("message_id", "header name")
    ),
    "RabbitMQ forwards a property that is not UTF-8, and MiniBroker rejects it (semantics.md 137)",
)
AIO_PIKA_TOO_BIG = _too_big(
    *(
        f"tests.test_amqp.{case}::test_big_message[{connect}]"
        for case in ("TestCaseAmqp", "TestCaseAmqpNoConfirms")
        for connect in ("connect", "connect_robust")
    )
)


def _rabbitmq_host(host: str, port: int) -> dict[str, str]:
    return {"RABBITMQ_HOST": host, "RABBITMQ_5672_TCP": str(port)}


def _rabbitmq_url(host: str, port: int) -> dict[str, str]:
    return {"RABBITMQ_URL": f"amqp://guest:guest@{host}:{port}/%2F"}


def _container(host: str, port: int) -> dict[str, str]:
    return {"BROKER_HOST": host, "BROKER_PORT": str(port)}


AIORMQ_CONFTEST = """
import os
from types import SimpleNamespace
import pytest
from yarl import URL

@pytest.fixture(scope="session")
def rabbitmq_container():
    port = int(os.environ["BROKER_PORT"])
    return SimpleNamespace(host=os.environ["BROKER_HOST"], ports={"5672/tcp": port, "5671/tcp": 1})

@pytest.fixture(scope="session")
def amqp_direct_url(rabbitmq_container):
    return URL.build(scheme="amqp", user="guest", password="guest", path="//",
                     host=rabbitmq_container.host, port=rabbitmq_container.ports["5672/tcp"])
"""

# This test resets its flag after sending the task, so it fails if the worker sets the flag first.
CELERY_RERUN = """
pytest.mark.flaky(reruns=5)(test_task_replacement.test_replaced_task_nesting_level_0)
"""

NO_CONTAINER = """
import os
from types import SimpleNamespace

class DockerNotAvailableError(Exception): pass
DockerHostInfo = ContainerInfo = SimpleNamespace

def check_docker_available():
    return SimpleNamespace()

class DockerClient:
    def __init__(self, info=None): pass
    def run(self, image, ports, environment=None):
        port = int(os.environ["BROKER_PORT"])
        return SimpleNamespace(id="broker", host=os.environ["BROKER_HOST"],
                               ports={"5672/tcp": port, "5671/tcp": 1})
    def kill(self, container_id): pass
    def remove(self, container_id): pass
"""

# The original fixture runs each test under tracemalloc, which is slow. It only reports leaks in
# the clients' `__init__.py` files, so it checks nothing about the broker.
NO_MEMORY_TRACER = "\ndel memory_tracer\n"

# The original proxy finds a free port and binds it later, when another process may have taken it.
PROXY_ON_PORT_ZERO = """
@pytest.fixture(scope="session")
def tcp_proxy(tcp_proxy):
    class Proxy(tcp_proxy):
        async def start(self, timeout=None):
            if self.server is None:
                self.proxy_port = 0
            server = await super().start(timeout)
            self.proxy_port = server.sockets[0].getsockname()[1]
            return server

    return Proxy
"""

AMQPSTORM_CONFTEST = """
import os
import amqpstorm

begin = amqpstorm.Connection.__init__

def begin_here(self, *place, **options):
    if len(place) < 4:
        options.setdefault("port", int(os.environ["BROKER_PORT"]))
    begin(self, *place, **options)

amqpstorm.Connection.__init__ = begin_here
"""

SUITES = (
    Suite(
        "amqp",
        "5.4.2",
        ("t/integration",),
        48,
        _rabbitmq_host,
        options=("-k", "not tls"),
        requirements=("pytest-rerunfailures",),
    ),
    Suite(
        "kombu",
        "5.7.0",
        ("t/integration/test_py_amqp.py", "t/integration/test_minibroker.py"),
        81,
        lambda host, port: {**_rabbitmq_host(host, port), **CHECKOUT},
        options=("-o", "python_classes=test_* Test*"),
        requirements=("pytest-rerunfailures", "hypothesis", "pytz", *DEPENDENCIES),
        files={"t/integration/test_minibroker.py": local_file("kombu_transport.py")},
    ),
    Suite(
        "rabbitpy",
        "3.0.2",
        ("tests/test_integration.py", "tests/integration"),
        40,
        _rabbitmq_url,
        requirements=("python-dotenv",),
    ),
    Suite(
        "aiorabbit",
        "1.0.3",
        ("tests",),
        154,
        lambda host, port: {
            "RABBITMQ_URI": f"amqp://guest:guest@{host}:{port}/%2f",
            "ASYNC_TIMEOUT": "60",
        },
        requirements=("pamqp==3.3.0",),
        files={"tests/__init__.py": "", "build/test-environment": ""},
        expected_failures={
            "tests.test_exchange.ExchangeTestCase::test_exchange_declare_invalid_exchange_type": (
                "RabbitMQ 3.10 closes the connection (503), the test expects a channel error"
            ),
            "tests.test_integration.ReconnectPublisherConfirmsTestCase::"
            "test_confirm_select_already_invoked_on_reconnect": (
                "the test has a race condition and fails on RabbitMQ, too"
            ),
        },
    ),
    Suite(
        "amqpstorm",
        "3.1.4",
        (
            *(
                f"amqpstorm/tests/functional/test_{part}.py"
                for part in (
                    *("basic", "exchange", "generic", "legacy"),
                    *("queue", "reliability", "tx"),
                )
            ),
            "amqpstorm/tests/functional/management",
        ),
        149,
        lambda host, port: {
            **_container(host, port),
            "AMQP_HOST": host,
            "AMQP_USERNAME": "guest",
            "AMQP_PASSWORD": "guest",
            "AMQP_URI": f"amqp://guest:guest@{host}:{port}/%2F",
        },
        # One test contacts an external host, and the other expects its author's cluster name.
        options=("-k", "not inaccessible and not cluster_name"),
        requirements=("requests",),
        files={"conftest.py": AMQPSTORM_CONFTEST},
        management="AMQP_HTTP_URL",
    ),
    Suite(
        "celery",
        "5.7.0",
        tuple(
            f"t/integration/test_{part}.py"
            for part in ("tasks", "inspect", "group_chains", "beat", "loader")
        ),
        94,
        lambda host, port: {
            "TEST_BROKER": f"pyamqp://guest:guest@{host}:{port}//",
            "TEST_BACKEND": "rpc",
            "C_FORCE_ROOT": "1",
        },
        options=("-p", "no:warnings"),
        requirements=(
            "pytest-rerunfailures",
            "pytest-timeout",
            "pytest-subtests",
            "pytest-order",
            "pytest-celery",
            "freezegun",
            "pydantic",
            "redis",
        ),
        expected_failures={
            f"t.integration.test_tasks.test_trace_log_arguments::test_task_{end}": (
                "expects an INFO record that depends on Celery's own logging setup"
            )
            for end in ("success", "failed")
        },
        appended={"t/integration/test_tasks.py": CELERY_RERUN},
    ),
    Suite(
        "aiormq",
        "7.2.8",
        ("tests",),
        608 - len(AIORMQ_TOO_BIG) - len(AIORMQ_NOT_UTF_8),
        _container,
        options=(
            "-k",
            "not amqps and not ssl and not external",
            "-p",
            "no:asyncio",
            *RERUN_IF_FLAKY,
        ),
        requirements=("aiomisc-pytest>=2,<3", "pytest>=8.4,<10", "pytest-rerunfailures"),
        files={"conftest.py": AIORMQ_CONFTEST},
        appended={"tests/conftest.py": NO_MEMORY_TRACER + PROXY_ON_PORT_ZERO},
        expected_failures=dict.fromkeys(
            (
                f"tests.{test}[{url}{rest}]"
                for url in ("amqp", "amqp-named")
                for test, rest in (
                    (
                        "test_connection::test_closing_waiter_cancellation",
                        "-cancel-connection-True",
                    ),
                    (
                        "test_connection::test_closing_waiter_cancellation",
                        "-timeout-connection-True",
                    ),
                    ("test_connection_futures::test_connection_close_during_publish_drain", ""),
                )
            ),
            "the client has a race condition; these fail on RabbitMQ, too",
        )
        | AIORMQ_TOO_BIG
        | AIORMQ_NOT_UTF_8,
    ),
    Suite(
        "aio-pika",
        "10.2.11",
        ("tests/test_amqp.py", "tests/test_rpc.py", "tests/test_master.py"),
        320 - len(AIO_PIKA_TOO_BIG),
        _container,
        options=("-p", "no:asyncio", "-k", "not kill", *RERUN_IF_FLAKY),
        requirements=(
            *("aiomisc-pytest", "shortuuid", "timeout-decorator", "pytest-rst"),
            "pytest-rerunfailures",
        ),
        files={"tests/docker_client.py": NO_CONTAINER},
        appended={"tests/conftest.py": NO_MEMORY_TRACER},
        expected_failures=AIO_PIKA_TOO_BIG,
    ),
)
