"""One bridge run from a data directory to a backend under outages and kills, and its result."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

from minibroker_client import Connection

from ..support.servers.serve import environment
from ..support.waiting import wait_until
from .device import number_in
from .network import Network
from .targets import open_target

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["OUTAGES", "Counts", "Plan", "run"]

SLOW = 10 * 1024
"""The bandwidth of a slow network, in bytes per second."""
OUTAGES = ("cut", "away", "silent", "forgotten", "slow", "killed", "stopped")
"""The kinds of network and device failure."""
NUMBERS_PER_START = 10_000_000
"""The size of the range of reading numbers that a device uses. Each restart begins a new range."""
TIMEOUT = 120.0
"""Seconds without a new reading after which the run stops waiting."""


@dataclass
class Plan:
    """The settings of a run."""

    seconds: float = 0
    """The duration of the outage phase. Each kind of outage occurs at least once regardless."""
    longest: float = 20
    """The maximum duration of an outage, in seconds."""
    rate: float = 100
    """Readings per second."""
    idle: float = 0
    """Seconds to measure idle traffic at the end."""
    only: Sequence[str] = OUTAGES
    max_backlog: float = inf
    """The device pauses while it has published this many more readings than it has forwarded."""


@dataclass
class Counts:
    """The results of one run."""

    kind: str
    seed: int
    outages: Counter[str] = field(default_factory=Counter)
    """The number of outages of each kind."""
    sent: int = 0
    """Readings that were confirmed as stored in the data directory."""
    lost: int = 0
    """Sent readings that are neither in the data directory nor at the target."""
    stuck: int = 0
    """Sent readings that are still only in the data directory after the timeout."""
    duplicates: int = 0
    """Duplicates with the same message ID."""
    changed_ids: int = 0
    """Duplicates with a different message ID, which a consumer cannot detect."""
    reordered: int = 0
    """Readings that first arrived after a later reading."""
    recovery: tuple[float, str] = (0, "")
    """The longest time from an outage's end to a new reading, in seconds, and the outage kind."""
    memory: int = 0
    """The bridge process's peak memory, in MB."""
    idle: int | None = None
    """Idle traffic in both directions, in bytes per minute."""
    stopping: float = 0
    """The duration of the bridge's slowest graceful shutdown, in seconds."""

    def compare(self, confirmed: set[int], arrived: list[tuple[int, str]], left: set[int]) -> None:
        """Compare the confirmed readings with the ones that arrived or are still stored."""
        ids: dict[int, str] = {}
        latest = -1
        for number, message_id in arrived:
            if number in ids:
                same = ids[number] == message_id
                self.duplicates += same
                self.changed_ids += not same
                continue
            ids[number] = message_id
            self.reordered += number < latest
            latest = max(latest, number)
        self.sent = len(confirmed)
        self.stuck = len(confirmed & left - ids.keys())
        self.lost = len(confirmed - left - ids.keys())


class Device:
    """The process that publishes and runs the bridge. It can be killed and restarted."""

    def __init__(self, directory: Path, link: dict[str, Any], plan: Plan) -> None:
        self.settings = {
            "link": {**link, "source": f"file://{directory}/spool"},
            "rate": plan.rate,
            "max_backlog": plan.max_backlog,
        }
        self.directory = directory
        self.confirmed: set[int] = set()
        self.health: dict[str, Any] = {}
        self.is_quiet = False
        self.memory = 0
        self.slowest = 0.0
        self._starts = 0
        self._reported = threading.Event()
        self.start()

    def start(self) -> None:
        """Start the process with a new range of numbers, and wait for its first report."""
        self.launch()
        self._reported.wait(TIMEOUT)

    def launch(self) -> None:
        """Start the process without waiting for it."""
        self._reported.clear()
        settings = {**self.settings, "first": self._starts * NUMBERS_PER_START}
        self._starts += 1
        with (self.directory / "device.log").open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.outages.device", json.dumps(settings)],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
                env=environment(),
            )  # fmt: skip
        self._reader = threading.Thread(target=self._read, args=(self._process,))
        self._reader.start()

    def _read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        for line in process.stdout:
            with suppress(ValueError):  # a kill truncated the line
                status = json.loads(line)
                if "stopping" in status:
                    self.slowest = max(self.slowest, status["stopping"])
                    break
                self.confirmed.update(range(status["from"], status["to"]))
                self.health, self.is_quiet = status["health"], status["quiet"]
                self._reported.set()
                self._measure_memory(process.pid)

    def _measure_memory(self, pid: int) -> None:
        with suppress(OSError):
            for line in Path(f"/proc/{pid}/status").read_text().splitlines():
                if line.startswith("VmHWM:"):
                    self.memory = max(self.memory, int(line.split()[1]) // 1024)

    def send_line(self) -> None:
        """Send a line to the process. The first stops publishing; the second stops the bridge."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write("\n")
            self._process.stdin.flush()

    def stop(self) -> None:
        """Shut the process down gracefully."""
        self.send_line()
        self.send_line()
        self._process.wait()
        self._clean_up()

    def kill(self) -> None:
        """Kill the process, as in a crash."""
        self._process.kill()
        self._process.wait()
        self._clean_up()

    def _clean_up(self) -> None:
        self._reader.join()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()


class Outages:
    """Seeded random outages, in rounds that contain each kind once."""

    def __init__(self, random: Random, network: Network, device: Device, plan: Plan) -> None:
        self._random, self._network, self._device, self._plan = random, network, device, plan
        self._next: list[str] = []
        self.done: Counter[str] = Counter()

    def run_next(self) -> str:
        """Cause the next outage, wait until it ends, and return its kind."""
        if not self._next:
            self._next = self._random.sample(self._plan.only, len(self._plan.only))
        kind = self._next.pop()
        # Most outages are short, and a few are long.
        getattr(self, f"_{kind}")(self._plan.longest * self._random.random() ** 3)
        self.done[kind] += 1
        return kind

    def pause(self) -> None:
        """Wait for a random time without an outage."""
        time.sleep(self._plan.longest / 4 * self._random.random())

    def _cut(self, _: float) -> None:
        self._network.cut()

    def _forgotten(self, _: float) -> None:
        self._network.blackhole()

    def _away(self, seconds: float) -> None:
        self._network.refuses_connections = True
        self._network.cut()
        time.sleep(seconds)
        self._network.refuses_connections = False

    def _silent(self, seconds: float) -> None:
        self._network.silence(True)
        time.sleep(seconds)
        self._network.silence(False)

    def _slow(self, seconds: float) -> None:
        self._network.speed = SLOW
        time.sleep(seconds)
        self._network.speed = None

    def _killed(self, seconds: float) -> None:
        self._device.kill()
        time.sleep(seconds / 4)
        if self._random.random() < 0.3:  # kill it again during startup
            self._device.launch()
            time.sleep(self._random.random())
            self._device.kill()
        self._device.start()

    def _stopped(self, _: float) -> None:
        self._network.speed = SLOW if self._random.random() < 0.5 else None
        self._device.stop()
        self._network.speed = None
        self._device.start()


def run(kind: str, seed: int, directory: Path, plan: Plan, server: Any = None) -> Counts:
    """Cause outages, wait for all readings, and measure idle traffic. Start a server if needed."""
    counts = Counts(kind, seed)
    with ExitStack() as stack:
        target = stack.enter_context(open_target(kind, directory / "server", server))
        network = stack.enter_context(Network(target.port))
        link = {
            "name": "up", "queue": "out", "queue_arguments": {}, "exchange": "",
            "target": target.url(network.port), "routing_key": target.queue, "interval_max": 5,
        }  # fmt: skip
        device = Device(directory, link, plan)
        stack.callback(device.kill)
        random = Random(f"{seed} {kind}")
        outages = Outages(random, network, device, plan)
        end = time.monotonic() + plan.seconds
        while time.monotonic() < end or outages.done.total() < len(plan.only):
            outages.pause()
            name = outages.run_next()
            if random.random() < 0.5:
                latest = max(device.confirmed, default=-1)
                took = _time_until(
                    lambda latest=latest: any(n > latest for n, _ in target.arrived[-1:])
                )
                counts.recovery = max(counts.recovery, (took, name))
        counts.outages = outages.done
        device.send_line()
        _time_until(lambda: device.is_quiet)
        _time_until(lambda: device.confirmed <= target.numbers(), lambda: len(target.arrived))
        if plan.idle:
            before = network.forwarded
            time.sleep(plan.idle)
            counts.idle = round((network.forwarded - before) * 60 / plan.idle)
        device.stop()
        counts.memory, counts.stopping = device.memory, device.slowest
        left = _remaining(f"file://{directory}/spool")
        _time_until(
            lambda: device.confirmed - left <= target.numbers(), lambda: len(target.arrived)
        )
        counts.compare(device.confirmed, target.arrived, left)
    return counts


def _time_until(condition: Callable[[], bool], progress: Callable[[], int] = lambda: 0) -> float:
    """Wait for a condition while `progress` keeps changing, and return the elapsed seconds."""
    began = time.monotonic()
    with suppress(AssertionError):  # the counts report the missing readings
        while not condition():
            before = progress()
            wait_until(lambda before=before: condition() or progress() != before, timeout=TIMEOUT)
    return time.monotonic() - began


def _remaining(url: str) -> set[int]:
    """Remove the remaining readings from a data directory, and return their numbers."""
    left = set()
    with Connection(url) as connection:
        raw = connection.channel()._usable_transport
        while (fetched := raw.get("out", no_ack=True)) is not None:
            left.add(number_in(fetched.delivery.message.body))
    return left
