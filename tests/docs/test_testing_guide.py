"""Runs the application and the tests of docs/testing/test-kit.md, and checks the page's claims."""

from __future__ import annotations

import shutil

import pytest

from minibroker import Broker, ManualClock, Properties

from ..support.platforms import requires
from .manual import example, write_files
from .testing_project import assert_shows, shell

pytestmark = pytest.mark.integration

PAGE = "docs/testing/test-kit.md"
SHARED_TESTS = """
import pytest

@pytest.mark.parametrize("attempt", [1, 2])
def test_application_is_shared(billing, attempt):
    with billing.connect() as connection:
        connection.channel().publish("", "orders", b"7")
    billing.settle()
    billing.assert_published(times=1)
    billing.assert_queue("orders", ready=0, consumers=1)
"""
EXISTING_TEST = """
import asyncio, os
from shop import place_order

def test_without_fixtures():
    asyncio.run(place_order(os.environ["AMQP_URL"], {"id": 7}))
"""


@requires("POSIX shell")
def test_the_tests_pass_also_with_a_shared_application_and_under_minibroker_run(tmp_path):
    write_files(PAGE, tmp_path)
    conftest = example("docs/testing/configuration.md", "from shop import bill")
    (tmp_path / "conftest.py").write_text(conftest)
    (tmp_path / "test_shared.py").write_text(SHARED_TESTS)
    (tmp_path / "test_existing.py").write_text(EXISTING_TEST)
    assert "5 passed" in shell(example(PAGE, "minibroker run"), tmp_path)


@pytest.mark.full
@requires("POSIX shell")
def test_exploration_prints_the_report_of_the_page(tmp_path):
    write_files(PAGE, tmp_path)
    output = shell(example(PAGE, "pytest --minibroker-explore"), tmp_path, status=1)
    assert "1 failed, 1 passed" in output
    assert_shows(output, example(PAGE, "Likely cause"))


def test_the_client_connection_publishes_json(broker, broker_connection):
    broker_connection.Producer().publish({"id": 7}, exchange="amq.direct", routing_key="unrouted")
    broker.assert_published(body={"id": 7}, content_type="application/json")


def test_a_copy_of_a_directory_with_a_manual_clock_is_the_state_after_a_kill(tmp_path):
    """The recipe of docs/testing/fault-injection.md."""
    clock, before, after = ManualClock(), tmp_path / "before", tmp_path / "after"
    with Broker(data=before, clock=clock) as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("jobs", durable=True, arguments={"x-message-ttl": 60_000})
        for body in (b"one", b"two"):
            channel.publish("", "jobs", body, Properties(delivery_mode=2))
        job = channel.get("jobs").entry
        broker.sync()
        channel.ack(job.tag)
        shutil.copytree(before, after)
    clock.advance("59s")
    with Broker(data=after, clock=clock) as broker, broker.connect() as connection:
        channel = connection.channel()
        job = channel.get("jobs").entry
        assert (job.message.body, job.redelivered) == (b"one", True)
        clock.advance("1s")
        assert channel.get("jobs") is None
