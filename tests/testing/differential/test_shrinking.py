"""Shrinking a program to the operations that reproduce a difference."""

from __future__ import annotations

from minibroker.testing.differential.comparison import shrink
from minibroker.testing.differential.program import Operation, Program

NOISE = [Operation(0, 1, "basic.qos", {"prefetch_count": n}) for n in range(9)]
PUBLISH = Operation(
    1,
    2,
    "basic.publish",
    {"exchange": "", "routing_key": "q", "mandatory": True, "arguments": {"a": 1}},
    {"priority": 1, "headers": {"keep": 1, "other": 1}},
    "body",
    times=5,
    more=True,
)


def publishes(program: Program) -> bool:
    return any(each.method == "basic.publish" for each in program.operations)


def test_unneeded_operations_are_removed() -> None:
    program = Program([*NOISE, PUBLISH, *NOISE], seed=4)
    smaller = shrink(program, publishes)
    assert smaller == Program(
        [Operation(0, 1, "basic.publish", {"exchange": ""}, {}, "body")], seed=4
    )


def test_needed_details_are_kept() -> None:
    def holds(program: Program) -> bool:
        return sum(each.method == "basic.qos" for each in program.operations) >= 3 and any(
            "keep" in each.properties.get("headers", {}) and each.times == 5
            for each in program.operations
        )

    smaller = shrink(Program([*NOISE, PUBLISH, *NOISE]), holds)
    assert len(smaller.operations) == 4
    (publish,) = (each for each in smaller.operations if each.method == "basic.publish")
    assert publish.properties == {"headers": {"keep": 1}}
    assert publish.times == 5


def test_pause_keeps_its_duration() -> None:
    pause = Operation(0, 1, "pause", times=50)
    assert shrink(Program([pause, *NOISE]), lambda each: pause in each.operations) == Program(
        [pause]
    )


def test_number_of_attempts_is_limited() -> None:
    attempts = []

    def never(program: Program) -> bool:
        attempts.append(program)
        return False

    program = Program([*NOISE, PUBLISH])
    assert shrink(program, never, max_tries=5) is not None
    assert len(attempts) == 5
    assert shrink(program, never, max_tries=1000).operations == program.operations
