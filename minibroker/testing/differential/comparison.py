"""Runs a program on two brokers, and finds and describes where their records differ."""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Sequence
from typing import NamedTuple

from ...model.profile import PROFILES
from ...wire.as_json import Json
from .client import Client, wait_for
from .execute import WaitLimits, execute
from .observer import Observer
from .program import Program, Symbols
from .raw_connection import TIMEOUT, Address
from .shrinking import shrink


def announced_version(address: Address) -> str:
    """The version that a broker tells its clients; "" for none. Raises CannotConnect."""
    client = Client(address, Symbols(""))
    version = client.connect().version
    client.close()
    wait_for([client], TIMEOUT)
    return version


def nearest_profile(version: str) -> str:
    """The name of the profile that is nearest to a version of RabbitMQ; the oldest for none."""
    return min(PROFILES, key=lambda name: abs(_rank(PROFILES[name].version) - _rank(version)))


def _rank(version: str) -> int:
    found = re.match(r"(\d+)\.(\d+)", version)
    return 1000 * int(found[1]) + int(found[2]) if found else 0


class Difference(NamedTuple):
    """The first operation that two brokers did not answer alike."""

    at: int
    """The index of the operation; behind the last one at the end."""
    expected: Json
    found: Json
    """What was observed that is not in the other, by where it was observed."""


def first_difference(expected: Sequence[Json], found: Sequence[Json]) -> Difference | None:
    """The first difference between two records, None if they are equal."""
    for index, (one, other) in enumerate(zip(expected, found, strict=True)):
        if one != other:
            keys = sorted({*one, *other}, key=str)
            differing = [key for key in keys if one.get(key) != other.get(key)]
            return Difference(
                index,
                {key: one[key] for key in differing if key in one},
                {key: other[key] for key in differing if key in other},
            )
    return None


def describe(program: Program, difference: Difference) -> str:
    """A program and where it ended differently, as lines of text."""
    lines = [f"program of seed {program.seed}:"]
    for index, operation in enumerate(program.operations):
        mark = ">" if index == difference.at else " "
        lines.append(f" {mark} {index}: {operation}")
    if difference.at >= len(program.operations):
        lines.append(" > the end: one connection after the other closes, the queues are emptied")
    for name, observed in (("expected", difference.expected), ("found", difference.found)):
        lines.append(f"  {name}:")
        lines += [f"    {line}" for line in _lines(observed)]
    return "\n".join(lines)


def _lines(observed: Json) -> list[str]:
    if not observed:
        return ["nothing"]
    return [
        f"{where}: {json.dumps(event)}"
        for where, events in observed.items()
        for event in (events if isinstance(events, list) else [events])
    ]


EQUAL, DIFFERENT, UNSTEADY, BROKEN = "equal", "different", "unsteady", "broken"

QUICK = WaitLimits()
PATIENT = WaitLimits(rounds=3, pause=0.01, timeout=10.0)
INTERNAL_ERROR = '"reply_code": 541'
REPETITIONS = 3
"""How often a program runs again on the broker that is the measure."""


class Outcome(NamedTuple):
    """What became of one program."""

    kind: str
    """EQUAL or DIFFERENT; UNSTEADY where the measure itself has more than one answer, BROKEN where
    it says that it failed: nobody is to be equal to that."""
    program: Program
    """Shrunk where it is DIFFERENT."""
    difference: Difference | None = None
    record: Sequence[Json] = ()
    """What the measure does, if the other does something different."""

    def as_json(self) -> Json:
        """What is worth keeping of a difference: the program can be run again from it."""
        assert self.difference is not None
        return {
            "program": self.program.to_json(),
            **self.difference._asdict(),
            "record": self.record,
        }


class Comparison:
    """Two brokers that are compared. Has to be closed. Raises CannotConnect, as all its methods."""

    def __init__(self, measure: Address, target: Address) -> None:
        self.token = f"d{secrets.token_hex(3)}"
        self._number = 0
        self._measure = Observer(measure, self.token)
        try:
            self._target = Observer(target, self.token)
        except BaseException:
            self._measure.close()
            raise

    def close(self) -> None:
        """Leave both brokers as they were."""
        self._measure.close()
        self._target.close()

    def compare(self, program: Program) -> Outcome:
        """Run a program on both brokers, and shrink it if they differ."""
        self._number += 1
        expected = self._record(self._measure, program, QUICK)
        if expected == self._record(self._target, program, QUICK):
            return Outcome(EQUAL, program)
        outcome = self._judge(program)
        if outcome.kind != DIFFERENT:
            return outcome
        smaller = self._judge(shrink(program, self._differs))
        return smaller if smaller.kind == DIFFERENT else outcome

    def _judge(self, program: Program) -> Outcome:
        """Whether a program is to be trusted, and whether the brokers differ in it then."""
        expected = self._record(self._measure, program, PATIENT)
        found = self._record(self._target, program, PATIENT)
        if INTERNAL_ERROR in json.dumps(expected):
            return Outcome(BROKEN, program)
        difference = first_difference(expected, found)
        for _ in range(REPETITIONS):
            if self._record(self._measure, program, PATIENT) != expected:
                return Outcome(UNSTEADY, program)
        if difference is None:
            return Outcome(EQUAL, program)
        if self._only_at_once(program):
            return Outcome(UNSTEADY, program)
        return Outcome(DIFFERENT, program, difference, expected)

    def _only_at_once(self, program: Program) -> bool:
        """Whether the brokers agree when nothing is published before all before it has settled.

        Then it is the pace that they differ in: what the first of several messages causes
        elsewhere, a letter say, may come before the second one or behind it.
        """
        slower = program.one_by_one()
        if len(slower.operations) == len(program.operations):
            return False
        expected = self._record(self._measure, slower, PATIENT)
        return expected == self._record(self._target, slower, PATIENT)

    def _differs(self, program: Program) -> bool:
        """Whether the brokers differ, without being sure: there are many to ask this of."""
        expected = self._record(self._measure, program, QUICK)
        if expected == self._record(self._target, program, QUICK):
            return False
        if INTERNAL_ERROR in json.dumps(expected):
            return False
        return expected == self._record(self._measure, program, QUICK)

    def _record(self, observer: Observer, program: Program, limits: WaitLimits) -> list[Json]:
        prefix = f"{self.token}{self._number % 10000:04}-"
        return execute(program, observer, prefix, limits)
