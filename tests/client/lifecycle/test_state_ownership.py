"""Client code outside the `lifecycle` package only reads the state of lifecycle objects."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import minibroker_client

PACKAGE = Path(minibroker_client.__file__).parent
OWNERS = {"lifecycle", "_lifecycle", "call_lifecycle", "publish_tracker"}
"""The names through which client code reaches a lifecycle object."""
INLINED = ("confirms.last", "confirms.outstanding[number]")
"""`OutputBuffer` inlines `PublishTracker.published`, as a call would let a signal handler in."""
TYPES = ("Lifecycle", "PublishTracker", "Transaction", "Consumers")


def is_owned(node, aliases):
    """Return whether an expression is a lifecycle object or a part of one."""
    match node:
        case ast.Name(name):
            return name in OWNERS or name in aliases
        case ast.Attribute(value, name):
            return name in OWNERS or is_owned(value, aliases)
        case ast.Subscript(value) | ast.Call(value):
            return is_owned(value, aliases)
    return False


def bindings(target, value):
    if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
        return zip(target.elts, value.elts, strict=False)
    return [(target, value)]


def aliases_in(function):
    """Return the local names that refer to lifecycle objects."""
    found = set()
    for node in ast.walk(function):
        match node:
            case ast.arg(name, hint) if hint and any(each in ast.unparse(hint) for each in TYPES):
                found.add(name)
            case ast.For(ast.Name(name), source) if is_owned(source, found):
                found.add(name)
            case ast.Assign(targets, value):
                pairs = [pair for target in targets for pair in bindings(target, value)]
                found |= {ast.unparse(name) for name, source in pairs if is_owned(source, found)}
    return found


def modifies_state(node, aliases):
    match node:
        case ast.Attribute() | ast.Subscript() if not isinstance(
            node.ctx, ast.Load
        ) and ast.unparse(node).endswith(INLINED):
            return False
        case ast.Attribute(owner, ctx=context) | ast.Subscript(owner, ctx=context):
            is_event = isinstance(node, ast.Attribute) and node.attr == "_handle"
            return (is_event or not isinstance(context, ast.Load)) and is_owned(owner, aliases)
        case ast.Call(ast.Name("setattr" | "delattr"), [owner, *_]):
            return is_owned(owner, aliases)
    return False


def assignments(source):
    """Return the numbers of the lines that assign to a lifecycle object."""
    found = set()
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            aliases = aliases_in(function)
            found |= {node.lineno for node in ast.walk(function) if modifies_state(node, aliases)}
    return sorted(found)


@pytest.mark.integration
def test_only_the_lifecycle_package_assigns_lifecycle_state():
    paths = [path for path in PACKAGE.rglob("*.py") if path.parent != PACKAGE / "lifecycle"]
    assert paths
    assert not [
        f"{path.relative_to(PACKAGE)}:{line}"
        for path in paths
        for line in assignments(path.read_text(encoding="utf-8"))
    ]


@pytest.mark.parametrize(
    "code",
    [
        "self.lifecycle.state = OPEN",
        "a, channel._lifecycle.closed = 1, True",
        "self.call_lifecycle().transport = None",
        "raw, tracker = self.raw, self.lifecycle.publishes; tracker.lost += 1",
        "del self.lifecycle.consumers.active[tag]",
        "for each in self.lifecycle.channels(): each.prefetch = ()",
        "setattr(self.lifecycle, 'state', OPEN)",
        "self.lifecycle._handle(LOST)",
        "typed.state = OPEN",
    ],
)
def test_an_assignment_is_detected(code):
    assert assignments(f"def f(self, typed: ChannelLifecycle):\n    {code}") == [2]
