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
from .device import number_in
from .network import Network
from .targets import place_at

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["OUTAGES", "Counts", "Plan", "run"]

SLOW = 10 * 1024
"""Bytes a second of a slow network."""
OUTAGES = ("cut", "away", "silent", "forgotten", "slow", "killed", "stopped")
"""What can go wrong with a network and a device."""
LIFE = 10_000_000
"""Readings that a device may number between two kills: it goes on with the next such block."""
TIMEOUT = 120.0
"""Seconds without a new reading after which the rest is given up."""


@dataclass
class Plan:
    """What a run is to have."""

    seconds: float = 0
    """Of outages, and at least each kind once."""
    longest: float = 20
    """Seconds of the longest outage."""
    rate: float = 100
    """Readings a second."""
    idle: float = 0
    """Seconds to look on at the end, while there is nothing to forward."""
    only: Sequence[str] = OUTAGES


@dataclass
class Counts:
    """What came of one run."""

    kind: str
    seed: int
    outages: Counter[str] = field(default_factory=Counter)
    """How many there were of each kind."""
    sent: int = 0
    """Readings that were safe in the directory."""
    lost: int = 0
    """Of those, the ones that are neither there nor at the target."""
    stuck: int = 0
    """Those that are still in the directory when the patience is over."""
    doubled: int = 0
    """Further copies of what had arrived, with the same message id."""
    unlike: int = 0
    """Further copies with another id: nobody can tell that they are copies."""
    disordered: int = 0
    """First copies that came behind a later reading."""
    back: tuple[float, str] = (0, "")
    """The most seconds from the end of an outage until a new reading arrived, and its kind."""
    memory: int = 0
    """MB of memory that the process of the bridge had at most."""
    idle: int | None = None
    """Bytes a minute, both ways, while there was nothing to forward."""
    stopping: float = 0
    """Seconds that the longest orderly end of the bridge took."""

    def judge(self, kept: set[int], arrived: list[tuple[int, str]], left: set[int]) -> None:
        """Compare what was safe in the directory with what came, and with what is still there."""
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
    """The process that publishes and has the bridge; it can be killed and started again."""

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
        """Start it, to go on with new numbers, and wait until it does."""
        self.begin()
        self._speaks.wait(TIMEOUT)

    def begin(self) -> None:
        """Start it, without waiting."""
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
            with suppress(ValueError):  # killed within a line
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
        """The first time: publish nothing more; the second time: end."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write("\n")
            self._process.stdin.flush()

    def end(self) -> None:
        """An orderly end."""
        self.say()
        self.say()
        self._process.wait()
        self._gone()

    def kill(self) -> None:
        """An end without a warning."""
        self._process.kill()
        self._process.wait()
        self._gone()

    def _gone(self) -> None:
        self._reader.join()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()


class Outages:
    """What can go wrong, drawn from a seed: each kind once, in any order, then each once more."""

    def __init__(self, random: Random, network: Network, device: Device, plan: Plan) -> None:
        self._random, self._network, self._device, self._plan = random, network, device, plan
        self._next: list[str] = []
        self.done: Counter[str] = Counter()

    def one(self) -> str:
        """Have one, and wait until it is over; its kind."""
        if not self._next:
            self._next = self._random.sample(self._plan.only, len(self._plan.only))
        kind = self._next.pop()
        # Most are short, some are long.
        getattr(self, f"_{kind}")(self._plan.longest * self._random.random() ** 3)
        self.done[kind] += 1
        return kind

    def pause(self) -> None:
        """All is well for a while."""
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
        if self._random.random() < 0.3:  # while it starts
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
    """Have outages, wait until all is there, and look on while idle; on a new server if need be."""
    counts = Counts(kind, seed)
    with ExitStack() as stack:
        place = place_at(kind, directory / "server", server)
        stack.callback(place.close)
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
    """Wait until it holds; how long it took. The patience begins anew whenever the number grows."""
    began = since = time.monotonic()
    number = grows()
    while not condition() and time.monotonic() < since + TIMEOUT:
        time.sleep(0.2)
        if (now := grows()) != number:
            number, since = now, time.monotonic()
    return time.monotonic() - began


def _left(url: str) -> set[int]:
    """The numbers that a directory still has."""
    left = set()
    with Connection(url) as connection:
        raw = connection.channel().raw
        while (fetched := raw.get("out", no_ack=True)) is not None:
            left.add(number_in(fetched.delivery.message.body))
    return left
