"""The keys under which the plugin and its fixtures store their state in pytest's stashes.

Every pytest run imports this module, so the rules in `plugin` apply here, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from .plugin_settings import SharedBroker

EXPLORE, CASE = "--minibroker-explore", "--minibroker-case"
BASELINE, UPDATE_BASELINE = "--minibroker-baseline", "--minibroker-update-baseline"
EXPLORATION = "minibroker_exploration"
"""The name of the exploration plugin, and of the attribute that it adds to a test's report."""
HAS_PASSED: pytest.StashKey[bool] = pytest.StashKey()
"""Stores whether a test passed, for the checks that run during teardown."""
IS_RERUN: pytest.StashKey[bool] = pytest.StashKey()
"""Stores whether fault exploration is running a test again."""
SHARED: pytest.StashKey[SharedBroker] = pytest.StashKey()
"""Stores the session-wide broker, once a fixture or an option has required it."""
UNRELATED: pytest.StashKey[Sequence[object]] = pytest.StashKey()
"""Stores the threads and child processes that existed before pytest loaded the project's code."""


def is_exploring(config: pytest.Config) -> bool:
    """Return whether the command line asks for fault exploration."""
    return any(map(config.getoption, (EXPLORE, CASE, UPDATE_BASELINE)))
