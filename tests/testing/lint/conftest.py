"""Fixtures for running lint rules on an in-memory broker."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import pytest

from minibroker.testing import TestBroker
from minibroker.testing.lint import RULES, lint

from ...support.invariants import check_invariants


@pytest.fixture
def found(broker: TestBroker) -> Callable[..., list[str]]:
    """Return a function that lists the findings of one rule, or of all non-optional rules."""

    def run(code: str | None = None, ignore: Iterable[str] = ()) -> list[str]:
        vhost = broker.vhosts["/"]
        rule = () if code is None or not RULES[code].optional else (code,)
        findings = lint(vhost, broker.recorder, ignore, rule)
        check_invariants(vhost)
        return [str(each) for each in findings if code in {None, each.code}]

    return run
