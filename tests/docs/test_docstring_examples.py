"""Runs the ```python examples in the docstrings of the main entry points."""

from __future__ import annotations

import inspect
import pkgutil

import pytest

from .test_python_blocks import blocks_of, run

ENTRY_POINTS = [
    "minibroker:Broker",
    "minibroker.testing:TestBroker",
    "minibroker_client:Connection",
    "minibroker_client:Consumer",
    "minibroker_client:Producer",
    "minibroker_client.aio:Connection",
    "minibroker_client.bridge:Bridge",
    "minibroker_client.simple:SimpleQueue",
]


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_each_entry_point_has_an_example_that_runs(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    examples = blocks_of(name, inspect.getdoc(pkgutil.resolve_name(name)))
    assert examples
    for example in examples:
        run(example)
