"""Runs a program on two brokers, then finds and describes the differences in their records."""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import count
from typing import NamedTuple

from ...model.profile import PROFILES
from ...wire.as_json import Json
from .client import Client, wait_for
from .execute import WaitLimits, execute
from .observer import Observer
from .program import Operation, Program, Symbols
from .raw_connection import TIMEOUT, Address


def announced_version(address: Address) -> str:
    """Return the version that a broker announces, or `""`. Raises `CannotConnect`."""
    client = Client(address, Symbols(""))
    version = client.connect().version
    client.close()
    wait_for([client], TIMEOUT)
    return version


def nearest_profile(version: str) -> str:
    """Return the name of the profile closest to a RabbitMQ version, or the oldest if unknown."""
    return min(PROFILES, key=lambda name: abs(_rank(PROFILES[name].version) - _rank(version)))


def _rank(version: str) -> int:
    found = re.match(r"(\d+)\.(\d+)", version)
    return 1000 * int(found[1]) + int(found[2]) if found else 0


class Difference(NamedTuple):
    """The first operation for which two brokers behaved differently."""

    at: int
    """The index of the operation. Indexes past the last operation refer to the final cleanup."""
    expected: Json
    found: Json
    """The observations that differ between the two records, keyed by where they were made."""


def first_difference(expected: Sequence[Json], found: Sequence[Json]) -> Difference | None:
    """Return the first difference between two records, or `None` if they are equal."""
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
    """Format a program and its first difference as text."""
    lines = [f"program with seed {program.seed}:"]
    for index, operation in enumerate(program.operations):
        mark = ">" if index == difference.at else " "
        lines.append(f" {mark} {index}: {operation}")
    if difference.at >= len(program.operations):
        lines.append(
            " > cleanup: the connections are closed one by one, then the queues are drained"
        )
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
THOROUGH = WaitLimits(rounds=3, pause=0.01, timeout=10.0)
INTERNAL_ERROR = '"reply_code": 541'
REPETITIONS = 3
"""How often a program is rerun on the reference broker to check that it is deterministic."""


class Outcome(NamedTuple):
    """The result of comparing one program."""

    kind: str
    """`EQUAL`, `DIFFERENT`, `UNSTEADY` (the result is nondeterministic or depends on timing) or
    `BROKEN` (the reference broker reported an internal error, which need not be imitated).
    """
    program: Program
    """The program, already shrunk if the outcome is `DIFFERENT`."""
    difference: Difference | None = None
    record: Sequence[Json] = ()
    """The reference broker's record, if the outcome is `DIFFERENT`."""

    def as_json(self) -> Json:
        """Return the difference as JSON, including the program so that it can be rerun."""
        assert self.difference is not None
        return {
            "program": self.program.to_json(),
            **self.difference._asdict(),
            "record": self.record,
        }


class Comparison:
    """A comparison of a target broker with a reference broker. Call `close` when done.

    The constructor and all methods may raise `CannotConnect`.
    """

    def __init__(self, reference: Address, target: Address) -> None:
        self.token = f"d{secrets.token_hex(3)}"
        self._number = 0
        self._reference = Observer(reference, self.token)
        try:
            self._target = Observer(target, self.token)
        except BaseException:
            self._reference.close()
            raise

    def close(self) -> None:
        """Clean up on both brokers and disconnect."""
        self._reference.close()
        self._target.close()

    def compare(self, program: Program) -> Outcome:
        """Run a program on both brokers, and shrink it if the results differ."""
        self._number += 1
        expected = self._record(self._reference, program, QUICK)
        if expected == self._record(self._target, program, QUICK):
            return Outcome(EQUAL, program)
        outcome = self._classify(program)
        if outcome.kind != DIFFERENT:
            return outcome
        smaller = self._classify(shrink(program, self._differs))
        return smaller if smaller.kind == DIFFERENT else outcome

    def _classify(self, program: Program) -> Outcome:
        """Rerun a program carefully, check that it is deterministic, and return the outcome."""
        expected = self._record(self._reference, program, THOROUGH)
        found = self._record(self._target, program, THOROUGH)
        if INTERNAL_ERROR in json.dumps(expected):
            return Outcome(BROKEN, program)
        difference = first_difference(expected, found)
        for _ in range(REPETITIONS):
            if self._record(self._reference, program, THOROUGH) != expected:
                return Outcome(UNSTEADY, program)
        if difference is None:
            return Outcome(EQUAL, program)
        if self._differs_only_in_timing(program):
            return Outcome(UNSTEADY, program)
        return Outcome(DIFFERENT, program, difference, expected)

    def _differs_only_in_timing(self, program: Program) -> bool:
        """Return whether the brokers agree once each message is published and settled separately.

        If so, they differ only in timing: a side effect of the first of several messages, such as a
        dead letter, may arrive before or after the second message.
        """
        slower = program.split_publishes()
        if len(slower.operations) == len(program.operations):
            return False
        expected = self._record(self._reference, slower, THOROUGH)
        return expected == self._record(self._target, slower, THOROUGH)

    def _differs(self, program: Program) -> bool:
        """Run a fast, inconclusive check for a difference; shrinking needs many of them."""
        expected = self._record(self._reference, program, QUICK)
        if expected == self._record(self._target, program, QUICK):
            return False
        if INTERNAL_ERROR in json.dumps(expected):
            return False
        return expected == self._record(self._reference, program, QUICK)

    def _record(self, observer: Observer, program: Program, limits: WaitLimits) -> list[Json]:
        prefix = f"{self.token}{self._number % 10000:04}-"
        return execute(program, observer, prefix, limits)


# -- Shrinking a program to the operations that reproduce a difference


def shrink(program: Program, predicate: Callable[[Program], bool], max_tries: int = 250) -> Program:
    """Return a shorter, simpler program that still satisfies `predicate`, as `program` does.

    Operations are removed by halves, then by quarters and so on, and finally one at a time. Each
    remaining operation is then simplified. `predicate` is called at most `max_tries` times.
    """
    tries = count()

    def still_holds(candidate: Program) -> bool:
        return next(tries) < max_tries and predicate(candidate)

    while True:
        smaller = _simplify(_shorten(program, still_holds), still_holds)
        if smaller.operations == program.operations:
            return smaller
        program = smaller


def _shorten(program: Program, predicate: Callable[[Program], bool]) -> Program:
    size = max(len(program.operations) // 2, 1)
    while size:
        for end in range(len(program.operations), 0, -size):
            candidate = program.without(set(range(end - size, end)))
            if candidate.operations and predicate(candidate):
                program = candidate
        size //= 2
    return program


def _simplify(program: Program, predicate: Callable[[Program], bool]) -> Program:
    index = 0
    while index < len(program.operations):
        before, after = program.operations[:index], program.operations[index + 1 :]
        for simpler in _simpler(program.operations[index]):
            candidate = Program([*before, simpler, *after], program.seed)
            if predicate(candidate):
                program = candidate
                break
        else:
            index += 1
    return program


def _simpler(operation: Operation) -> Iterator[Operation]:
    """Yield each variant of the operation that has one detail removed."""
    if operation.method != "pause":
        if operation.times > 1:
            yield replace(operation, times=1)
        if operation.more:
            yield replace(operation, more=False)
    for properties in _fewer_properties(operation.properties):
        yield replace(operation, properties=properties)
    for arguments in _fewer_arguments(operation.arguments):
        yield replace(operation, arguments=arguments)
    if operation.channel > 1:
        yield replace(operation, channel=1)
    if operation.connection:
        yield replace(operation, connection=0)


def _fewer_properties(properties: dict[str, Json]) -> Iterator[dict[str, Json]]:
    if properties:
        yield {}
    if len(properties) > 1:
        for name in properties:
            yield _without(properties, name)
    headers = properties.get("headers", {})
    for name in headers:
        yield {**properties, "headers": _without(headers, name)}


def _fewer_arguments(arguments: dict[str, Json]) -> Iterator[dict[str, Json]]:
    for name, value in arguments.items():
        if isinstance(value, bool) or name in {"routing_key", "arguments"}:
            yield _without(arguments, name)
    table = arguments.get("arguments", {})
    for name in table:
        yield {**arguments, "arguments": _without(table, name)}


def _without(fields: dict[str, Json], name: str) -> dict[str, Json]:
    return {key: value for key, value in fields.items() if key != name}
