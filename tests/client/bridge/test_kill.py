"""A link survives kill -9 of its own process, its target or its source.

A `Gate` makes each kill happen while a message is stored at the target but unacked at the source,
so every case must produce duplicates. `pytest -o log_cli=true --log-level INFO` shows their number.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from minibroker_client import Connection
from minibroker_client.bridge import Bridge, BridgeLink

from ...support.servers.kinds import create_server
from ...support.servers.rabbitmq import RabbitMQServer
from ...support.servers.serve import CliProcess, environment
from ...support.waiting import wait_until
from .endpoints import BACKENDS, Endpoint, broker_endpoint, create_endpoint
from .gate import Gate
from .ledger import Guarantees, Ledger

pytestmark = pytest.mark.integration
logger = logging.getLogger(__name__)

ROUTES = [
    ("file", "amqp"),
    ("shared", "postgresql"),
    ("minibroker", "shared"),
    ("minibroker_quorum", "rabbitmq"),
    ("amqp", "file"),
    ("rabbitmq", "mqtt3"),
    ("rabbitmq_quorum", "minibroker"),
    ("mqtt5", "redis"),
    ("mqtt3", "mongodb"),
    ("redis", "mqtt5"),
    ("postgresql", "nats"),
    ("mongodb", "sqs"),
    ("nats", "servicebus"),
    ("sqs", "shared"),
    ("servicebus", "minibroker"),
]
"""Each kind as a source and as a target. `amqp` is MiniBroker, and `mqtt3` is MQTT 3.1.1."""
KEEPS_IDS = {"file", "shared", "minibroker", "minibroker_quorum"}
"""The sources that identify a redelivered message."""
REORDERINGS = {"rabbitmq_quorum": 1, **dict.fromkeys(BACKENDS)}
"""The sources that reorder. A link moves messages that RabbitMQ has requeued twice to the tail of
their quorum queue, and a backend redelivers a message whenever its lease expires.
"""
KILL_AFTER = (80, 3, 80)
"""The arrivals from each start to its kill. The short run requeues some messages a second time."""
CONFIRM_WINDOW = 10
PREFETCH = 2 * CONFIRM_WINDOW
RETRIES: dict[str, Any] = {"interval_start": 0.1, "interval_step": 0.1, "interval_max": 1}


def count(url: str, queue: str) -> int:
    """Return the number of ready messages, or 0 while the broker is unreachable."""
    try:
        with Connection(url) as connection:
            return connection.channel().declare_queue(queue, passive=True).message_count
    except Connection.connection_errors:
        return 0


def check(ledger: Ledger, guarantees: Guarantees) -> None:
    """Check the ledger, and that the kills have interrupted messages in flight."""
    logger.info("%d messages, %d duplicates", len(ledger.sent), ledger.duplicates)
    ledger.check(guarantees)
    assert ledger.duplicates > 0


class GatedBridge:
    """Runs `minibroker bridge` with a gate at the target, or else at the source."""

    def __init__(self, source: Endpoint, target: Endpoint, directory: Path) -> None:
        self._source, self._directory = source, directory
        urls = {"from": source.url, "to": target.url}
        gated = target if target.server else source
        side: Any = "to" if target.server else "from"
        self.gate = Gate(gated.server.port, side)
        urls[side] = gated.url_through(self.gate.port)
        settings = {
            **urls, "name": "ledger", "queue": source.queue, "exchange": "", "rate": 500,
            "routing_key": target.queue, "confirm_window": CONFIRM_WINDOW, **RETRIES,
            **{f"source_options.{name}": value for name, value in source.options.items()},
            **{f"target_options.{name}": value for name, value in target.options.items()},
        }  # fmt: skip
        lines = [f"{name} = {json.dumps(value)}" for name, value in settings.items()]
        (directory / "bridge.toml").write_text("\n".join(["[[link]]", *lines]), encoding="utf-8")

    def start(self) -> CliProcess:
        """Start a process, which appends its log to `bridge.log`."""
        arguments = ["bridge", "--config", str(self._directory / "bridge.toml")]
        return CliProcess(arguments, errors=self._directory / "bridge.log", env=environment())

    def run_until_killed(self, progress: Callable[[], int], messages: int) -> None:
        """Start a process, and kill it once `progress()` has increased by `messages`."""
        goal = progress() + messages
        self.gate.shut_when(lambda: progress() >= goal)
        with self.start() as bridge:
            wait_until(
                lambda: self.gate.discarding or bridge.process.poll() is not None,
                lambda: f"{messages} messages: {bridge.written()}",
            )
            assert bridge.process.poll() is None, bridge.written()
            bridge.kill()
        self.gate.cut_and_resume()
        self._source.wait_for_requeue()


@pytest.mark.sample("file-amqp", "minibroker-shared", "redis-mqtt5")
@pytest.mark.parametrize(("source_kind", "target_kind"), ROUTES)
def test_a_killed_bridge_forwards_all_messages_after_its_restart(
    source_kind: str, target_kind: str, tmp_path: Path
) -> None:
    ledger = Ledger(250)
    source = create_endpoint(source_kind, tmp_path / "source")
    target = create_endpoint(target_kind, tmp_path / "target")
    bridge = GatedBridge(source, target, tmp_path)
    # The bridge locks an exclusive target, so only the source shows the progress. It does not count
    # prefetched messages, so padding has to push the ledger's last message through the link.
    is_locked = target_kind == "file"
    progress = (lambda: -source.count()) if is_locked else target.count
    with source, target, bridge.gate:
        target.declare()
        source.fill(ledger.sent + [b"padding"] * (PREFETCH if is_locked else 0))
        for messages in KILL_AFTER:
            bridge.run_until_killed(progress, messages)
        with bridge.start() as process:
            if is_locked:
                wait_until(lambda: source.count() == 0, process.written)
                process.stop()
            target.read_into(ledger)
            assert process.stop() == 0, process.written()
    guarantees = Guarantees(
        has_ids=target_kind != "mqtt3",
        keeps_ids=source_kind in KEEPS_IDS,
        reorderings=REORDERINGS.get(source_kind, 0),
    )
    check(ledger, guarantees)
    if source_kind not in BACKENDS:  # on a busy machine, a running link's leases can also expire
        assert ledger.duplicates < KILL_AFTER[0], "a restarted link must resume, not start again"
    assert "Traceback" not in (tmp_path / "bridge.log").read_text(encoding="utf-8")


@pytest.fixture
def victim(kind: str, tmp_path: Path) -> Iterator[Endpoint]:
    """Yield a durable queue on a dedicated server with persistent storage, for the test to kill."""
    server_kind = "rabbitmq" if kind == "rabbitmq" else "minibroker"
    with create_server(server_kind, tmp_path) as server, broker_endpoint(kind, server) as queue:
        queue.declare()
        # RabbitMQ 3.10 can lose a queue if it is killed just after the declaration.
        if isinstance(server, RabbitMQServer) and server.version.startswith("3."):
            server.stop()
            server.start()
        yield queue


def link_between(source: Endpoint, target: Endpoint, /, **settings: Any) -> BridgeLink:
    defaults = {
        "name": "ledger", "source": source.url, "queue": source.queue, "target": target.url,
        "exchange": "", "routing_key": target.queue, "rate": 4000, "lag_interval": 0.01,
    }  # fmt: skip
    return BridgeLink(**defaults | RETRIES | settings)


def kill_and_restart(victim: Endpoint, gate: Gate, bridge: Bridge) -> None:
    """Kill a server once the gate has shut, restart it, and wait until the link has caught up."""
    wait_until(lambda: gate.discarding)
    victim.disconnect()
    victim.server.kill()
    connections = gate.accepted
    gate.cut_and_resume()
    wait_until(lambda: gate.accepted >= connections + 2)  # an attempt to reconnect has failed
    wait_until(lambda: bridge.health()["ledger"].state == "retrying")
    assert bridge.health()["ledger"].lag
    victim.server.start()
    wait_until(lambda: bridge.health()["ledger"].state == "running")
    wait_until(lambda: bridge.health()["ledger"].lag == 0)


READS_ALL = {"confirm_window": 100}
"""Settings with which a link reads all prefetched messages from the source's socket at once."""
LEAVES_BACKLOG = {"held_bytes": 1}
"""Settings with which prefetched messages wait in the source's socket, as with a large backlog."""


@pytest.mark.sample("amqp")
@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        *(pytest.param(kind, READS_ALL, id=kind) for kind in ("amqp", "minibroker", "rabbitmq")),
        pytest.param("amqp", LEAVES_BACKLOG, id="backlog"),
    ],
)
def test_a_killed_target_has_all_messages_after_its_restart(
    victim: Endpoint, settings: dict[str, Any], tmp_path: Path
) -> None:
    """Duplicates keep their IDs, unless the link has left a source with a backlog in the outage."""
    ledger = Ledger(1000)
    with create_endpoint("amqp", tmp_path) as source, Gate(victim.server.port, "to") as gate:
        source.fill(ledger.sent)
        gate.shut_when(lambda: victim.count() > 500)
        link = link_between(source, victim, target=victim.url_through(gate.port), **settings)
        with Bridge(link) as bridge:
            kill_and_restart(victim, gate, bridge)
        assert source.count() == 0
    victim.read_into(ledger)
    check(ledger, Guarantees(keeps_ids=settings is READS_ALL))


@pytest.mark.sample("minibroker")
@pytest.mark.parametrize("kind", ["amqp", "minibroker", "rabbitmq"])
def test_a_killed_source_delivers_all_messages_after_its_restart(
    kind: str, victim: Endpoint, tmp_path: Path
) -> None:
    ledger = Ledger(2500)
    victim.fill(ledger.sent)
    with create_endpoint("amqp", tmp_path) as target, Gate(victim.server.port, "from") as gate:
        target.declare()
        gate.shut_when(lambda: target.count() > 500)
        link = link_between(victim, target, source=victim.url_through(gate.port))
        with Bridge(link) as bridge:
            kill_and_restart(victim, gate, bridge)
        assert victim.count() == 0
        target.read_into(ledger)
    check(ledger, Guarantees(keeps_ids=kind in KEEPS_IDS))
