"""Runs the FastStream example from docs/testing/migrating.md against a minimal application."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from ..examples.test_projects import check_installed

pytest_plugins = ["pytester"]

PAGE = Path(__file__).resolve().parents[2] / "docs/testing/migrating.md"
BLOCK = re.compile(r"^```python\n(from faststream.*?)^```$", re.DOTALL | re.MULTILINE)
SHOP = """
from faststream.rabbit import RabbitRouter

router = RabbitRouter()

@router.subscriber("orders")
async def charge(order: dict) -> None:
    pass
"""
CONFIG = """
[pytest]
addopts = -p no:cacheprovider
asyncio_mode = auto
asyncio_default_fixture_loop_scope = function
"""


@pytest.mark.integration
def test_faststream_mocks_work_with_a_test_broker(pytester: pytest.Pytester) -> None:
    check_installed([Requirement("faststream>=0.7")])
    (block,) = BLOCK.findall(PAGE.read_text(encoding="utf-8"))
    pytester.makefile(".ini", pytest=CONFIG)
    pytester.makepyfile(shop=SHOP, test_page=block)
    pytester.runpytest_subprocess().assert_outcomes(passed=1)
