"""A bridge to each backend survives network outages and being killed.

`python -m tests.outages` runs longer and uses other seeds.
"""

from __future__ import annotations

import pytest

from ..support.hanging import disable_watchdog
from ..support.servers.kinds import SERVERS
from ..support.servers.shared import shared_server
from .run import OUTAGES, Counts, Plan, run

pytestmark = pytest.mark.integration
BACKENDS = {server.backend: server.kind for server in reversed(SERVERS)}
"""One server kind for each backend."""
SHORT = [name for name in OUTAGES if name != "forgotten"]
"""The outages with a quick recovery. Detecting a silently dropped connection takes too long."""


@pytest.mark.sample("amqp", "mosquitto")
@pytest.mark.parametrize("kind", ["amqp", "minibroker", "rabbitmq", *BACKENDS.values()])
def test_every_message_arrives_after_the_outages(kind, tmp_path):
    disable_watchdog()  # each wait has its own timeout
    # RabbitMQ is slow to start.
    shared = shared_server(kind) if kind == "rabbitmq" else None
    # Without a backlog limit, the device outruns a slow emulator on a busy machine.
    plan = Plan(longest=1, rate=20, only=SHORT, max_backlog=100)
    counts = run(kind, 1, tmp_path, plan, shared)
    assert counts.sent
    assert (counts.lost, counts.stuck, counts.changed_ids, counts.reordered) == (0, 0, 0, 0), counts


def test_duplicates_losses_and_reordering_are_reported_separately():
    counts = Counts("", 0)
    arrived = [(1, "a"), (2, "b"), (1, "a"), (5, "e"), (4, "d"), (2, "x")]
    counts.compare({1, 2, 3, 4, 5, 6}, arrived, {4, 6})
    assert (counts.sent, counts.lost, counts.stuck) == (6, 1, 1)
    assert (counts.duplicates, counts.changed_ids, counts.reordered) == (1, 1, 1)
