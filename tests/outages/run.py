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
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

from minibroker_client import Connection

from ..cli.served import environment
from ..support.waiting import wait_until
from .device import number_in
from .network import Network
from .targets import place_at

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["OUTAGES", "Counts", "Plan", "run"]

SLOW = 10 * 1024
"""The bandwidth of a slow network, in bytes per second."""
OUTAGES = ("cut", "away", "silent", "forgotten", "slow", "killed", "stopped")
"""The kinds of network and device failure."""
LIFE = 10_000_000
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
    doubled: int = 0
    """Duplicates with the same message ID."""
    unlike: int = 0
    """Duplicates with a different message ID, which a consumer cannot detect."""
    disordered: int = 0
    """Readings that first arrived after a later reading."""
    back: tuple[float, str] = (0, "")
    """The longest time from an outage's end to a new reading, in seconds, and the outage kind."""
    memory: int = 0
    """The bridge process's peak memory, in MB."""
    idle: int | None = None
    """Idle traffic in both directions, in bytes per minute."""
    stopping: float = 0
    """The duration of the bridge's slowest graceful shutdown, in seconds."""

    def judge(self, kept: set[int], arrived: list[tuple[int, str]], left: set[int]) -> None:
        """Compare the confirmed readings with the ones that arrived or are still stored."""
        ids: dict[int, str] = {}
        latest = -1
        for number, message_id in arrived:
            if number in ids:
                same = ids[number] == message_id
                self.doubled += same
                self.unlike += not same
                continue
            ids[number] = message_id
            self.disordered += number < latest
            latest = max(latest, number)
        self.sent = len(kept)
        self.stuck = len(kept & left - ids.keys())
        self.lost = len(kept - left - ids.keys())


class Device:
    """The process that publishes and runs the bridge. It can be killed and restarted."""

    def __init__(self, directory: Path, link: dict[str, Any], rate: float) -> None:
        self.told = {"link": {**link, "source": f"file://{directory}/spool"}, "rate": rate}
        self.directory = directory
        self.kept: set[int] = set()
        self.health: dict[str, Any] = {}
        self.is_quiet = False
        self.memory = 0
        self.slowest = 0.0
        self._lives = 0
        self._speaks = threading.Event()
        self.start()

    def start(self) -> None:
        """Start the process with a new range of numbers, and wait for its first report."""
        self.begin()
        self._speaks.wait(TIMEOUT)

    def begin(self) -> None:
        """Start the process without waiting for it."""
        self._speaks.clear()
        told = {**self.told, "first": self._lives * LIFE}
        self._lives += 1
        with (self.directory / "device.log").open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.outages.device", json.dumps(told)],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
                env=environment(),
            )  # fmt: skip
        self._reader = threading.Thread(target=self._read, args=(self._process,))
        self._reader.start()

    def _read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        for line in process.stdout:
            with suppress(ValueError):  # a kill truncated the line
                said = json.loads(line)
                if "stopping" in said:
                    self.slowest = max(self.slowest, said["stopping"])
                    break
                self.kept.update(range(said["from"], said["to"]))
                self.health, self.is_quiet = said["health"], said["quiet"]
                self._speaks.set()
                self._weigh(process.pid)

    def _weigh(self, pid: int) -> None:
        with suppress(OSError):
            for line in Path(f"/proc/{pid}/status").read_text().splitlines():
                if line.startswith("VmHWM:"):
                    self.memory = max(self.memory, int(line.split()[1]) // 1024)

    def say(self) -> None:
        """Send a line to the process. The first stops publishing; the second stops the bridge."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write("\n")
            self._process.stdin.flush()

    def end(self) -> None:
        """Shut the process down gracefully."""
        self.say()
        self.say()
        self._process.wait()
        self._gone()

    def kill(self) -> None:
        """Kill the process, as in a crash."""
        self._process.kill()
        self._process.wait()
        self._gone()

    def _gone(self) -> None:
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

    def one(self) -> str:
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
        self._network.forget()

    def _away(self, seconds: float) -> None:
        self._network.away = True
        self._network.cut()
        time.sleep(seconds)
        self._network.away = False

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
            self._device.begin()
            time.sleep(self._random.random())
            self._device.kill()
        self._device.start()

    def _stopped(self, _: float) -> None:
        self._network.speed = SLOW if self._random.random() < 0.5 else None
        self._device.end()
        self._network.speed = None
        self._device.start()


def run(kind: str, seed: int, directory: Path, plan: Plan, server: Any = None) -> Counts:
    """Cause outages, wait for all readings, and measure idle traffic. Start a server if needed."""
    counts = Counts(kind, seed)
    with ExitStack() as stack:
        place = stack.enter_context(place_at(kind, directory / "server", server))
        network = stack.enter_context(Network(place.port))
        link = {
            "name": "up", "queue": "out", "queue_arguments": {}, "exchange": "",
            "target": place.url(network.port), "routing_key": place.queue, "interval_max": 5,
        }  # fmt: skip
        device = Device(directory, link, plan.rate)
        stack.callback(device.kill)
        random = Random(f"{seed} {kind}")
        outages = Outages(random, network, device, plan)
        end = time.monotonic() + plan.seconds
        while time.monotonic() < end or outages.done.total() < len(plan.only):
            outages.pause()
            name = outages.one()
            if random.random() < 0.5:
                latest = max(device.kept, default=-1)
                took = _until(lambda latest=latest: any(n > latest for n, _ in place.arrived[-1:]))
                counts.back = max(counts.back, (took, name))
        counts.outages = outages.done
        device.say()
        _until(lambda: device.is_quiet)
        _until(lambda: device.kept <= place.numbers(), lambda: len(place.arrived))
        if plan.idle:
            before = network.passed
            time.sleep(plan.idle)
            counts.idle = round((network.passed - before) * 60 / plan.idle)
        device.end()
        counts.memory, counts.stopping = device.memory, device.slowest
        left = _left(f"file://{directory}/spool")
        _until(lambda: device.kept - left <= place.numbers(), lambda: len(place.arrived))
        counts.judge(device.kept, place.arrived, left)
    return counts


def _until(condition: Callable[[], bool], grows: Callable[[], int] = lambda: 0) -> float:
    """Wait for a condition while `progress` keeps changing, and return the elapsed seconds."""
    began = time.monotonic()
    with suppress(AssertionError):  # the counts report the missing readings
        while not condition():
            before = grows()
            wait_until(lambda before=before: condition() or grows() != before, timeout=TIMEOUT)
    return time.monotonic() - began


def _left(url: str) -> set[int]:
    """Remove the remaining readings from a data directory, and return their numbers."""
    left = set()
    with Connection(url) as connection:
        raw = connection.channel().raw
        while (fetched := raw.get("out", no_ack=True)) is not None:
            left.add(number_in(fetched.delivery.message.body))
    return left
