"""The columns "Kill" and "Power cut" of docs/guarantees.md."""

from functools import partial

import pytest

from minibroker_client import Worker

from ..client.workers.urls import BACKEND_URLS
from ..support.servers.kinds import THIRD_PARTY
from ..support.waiting import wait_until
from . import programs
from .brokers import DIRECTORIES, KINDS, OWN_SERVERS, SERVERS, receive
from .crashes import kill, kill_both, power_cut
from .programs import BODIES, HOLDS_ONE

DURABLE_BACKENDS = [kind for kind in BACKEND_URLS if THIRD_PARTY[kind].durable]
CRASHES = {
    kill: KINDS,
    kill_both: ["shared", *SERVERS],
    power_cut: [*DIRECTORIES, *OWN_SERVERS, *DURABLE_BACKENDS],
}
pytestmark = [
    pytest.mark.integration,
    pytest.mark.parametrize(
        ("failure", "kind"), [(each, kind) for each, kinds in CRASHES.items() for kind in kinds]
    ),
    pytest.mark.sample(
        "kill-memory", "kill-file", "kill_both-amqp", "kill-redis",
        "power_cut-file", "power_cut-minibroker", "power_cut-redis",
    ),
]  # fmt: skip


@pytest.fixture
def after(failure, kind, data, other):
    """Return a context manager that crashes a program, and yields the URL of its queues."""
    return partial(failure, kind=kind, data=data, other=other)


def surviving(kind, bodies):
    return set() if kind == "memory" else bodies


def test_publish_is_safe_once_it_has_returned_or_is_confirmed(after, failure, kind):
    must_wait = kind in DIRECTORIES and failure is power_cut
    expected = surviving(kind, BODIES)
    with after(programs.publish_and_wait if must_wait else programs.publish) as url:
        assert receive(url, expected) == expected


@pytest.mark.sample("power_cut-file", "power_cut-amqp")
def test_publish_with_asyncio_is_safe_once_it_has_returned(after, kind):
    expected = surviving(kind, BODIES)
    with after(programs.publish_with_asyncio) as url:
        assert receive(url, expected) == expected


@pytest.mark.sample("power_cut-shared", "power_cut-amqp")
def test_publish_by_a_bridge_is_safe_before_its_source_deletes_the_message(after, kind):
    expected = surviving(kind, BODIES)
    with after(programs.bridge_into) as url:
        assert receive(url, expected) == expected


def test_ack_deletes_only_its_own_message(after, failure, kind):
    is_final = kind == "memory" or (kind in DIRECTORIES and failure is not power_cut)
    unacked = surviving(kind, BODIES - {0})
    with after(programs.ack_the_first) as url:
        found = receive(url, unacked)
    assert found == unacked if is_final else found - {0} == unacked


def test_job_that_was_sent_or_running_is_run_by_the_next_worker(after, kind):
    done, expected = set(), surviving(kind, BODIES)
    with after(programs.send_while_a_job_runs) as url:
        worker = Worker(url)
        worker.handler("q")(done.add)
        with worker:
            wait_until(lambda: done >= expected)
    assert done == expected


def test_bridge_leaves_unconfirmed_messages_in_its_source(after, kind, other):
    with after(programs.bridge_from) as url:
        [forwarded] = receive(other, set(), HOLDS_ONE)
        unconfirmed = surviving(kind, BODIES - {forwarded})
        assert receive(url, unconfirmed) - {forwarded} == unconfirmed
