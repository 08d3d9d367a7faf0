"""Runs every ```python example in the docstrings of both packages."""

from __future__ import annotations

import ast
import inspect
import pkgutil
from pathlib import Path

import pytest

import minibroker
import minibroker_client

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
FENCE = "```python"


def examples():
    for package in (minibroker, minibroker_client):
        for path in sorted(Path(package.__file__).parent.rglob("*.py")):
            source = path.read_text(encoding="utf-8")
            if FENCE not in source:
                continue
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                    name = f"{path.stem}.{node.name}"
                    for example in blocks_of(name, ast.get_docstring(node) or ""):
                        yield pytest.param(example, id=name)


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_each_entry_point_has_an_example(name):
    assert FENCE in inspect.getdoc(pkgutil.resolve_name(name))


@pytest.mark.usefixtures("profile")
@pytest.mark.parametrize("example", list(examples()))
def test_each_example_runs(example, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(example)
