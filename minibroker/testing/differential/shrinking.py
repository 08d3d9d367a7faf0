"""Shrinks a program to the operations needed to reproduce a difference."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import count

from ...wire.as_json import Json
from .program import Operation, Program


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
