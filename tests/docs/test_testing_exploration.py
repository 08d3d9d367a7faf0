"""Explores the example of docs/testing/fault-exploration.md with the options that it recommends."""

from __future__ import annotations

import re

import pytest

from ..support.installed import require_module
from .test_python_blocks import ROOT

pytest_plugins = ["pytester"]

PAGE = (ROOT / "docs/testing/fault-exploration.md").read_text(encoding="utf-8")


@pytest.mark.full
@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (503, ["Note: error in the caller (orders)", "*explored*: no problem found, 1 note*"]),
        (201, ["1. dropped in an outage (orders)", "*explored*: 1 problem found"]),
    ],
)
def test_only_the_publisher_that_hides_an_outage_fails(pytester, monkeypatch, status, expected):
    require_module("pika")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name, code in re.findall(r"(?ms)^```\w+ (\S+)\n(.*?)^```$", PAGE):
        (pytester.path / name).write_text(code.replace("return 503", f"return {status}"))
    result = pytester.runpytest_subprocess("-pminibroker", "--minibroker-explore")
    result.stdout.fnmatch_lines(expected)
    assert result.ret == (status == 201)
