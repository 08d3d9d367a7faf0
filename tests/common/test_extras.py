"""The installation commands in error messages."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from minibroker.common.extras import REQUIREMENTS


@pytest.mark.parametrize("extra", REQUIREMENTS)
def test_the_requirements_match_the_declared_extra(extra):
    text = (Path(__file__).parents[2] / "pyproject.toml").read_text(encoding="utf-8")
    declared = tomllib.loads(text)["project"]["optional-dependencies"][extra]
    assert list(REQUIREMENTS[extra]) == [each.partition(";")[0] for each in declared]
