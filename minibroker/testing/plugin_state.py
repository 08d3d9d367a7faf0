"""The keys under which the plugin and its fixtures store their state in pytest's stashes.

Every pytest run imports this module, so the rules in `plugin` apply here, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from .plugin_settings import SharedBroker

EXPLORE, CASE = "--minibroker-explore", "--minibroker-case"
BASELINE, UPDATE_BASELINE = "--minibroker-baseline", "--minibroker-update-baseline"
TASK_ERRORS, ALLOW_TASK_ERRORS = "minibroker_fail_on_task_error", "broker_allow_task_errors"
EXPLORATION = "minibroker_exploration"
"""The name of the exploration plugin, and of the attribute that it adds to a test's report."""
IS_SUPPORTED = hasattr(pytest, "StashKey")
"""Whether this is pytest 7.0 or later."""
_new_key: Any = getattr(pytest, "StashKey", object)
HAS_PASSED: pytest.StashKey[bool] = _new_key()
"""Stores whether a test passed, for the checks that run during teardown."""
IS_RERUN: pytest.StashKey[bool] = _new_key()
"""Stores whether fault exploration is running a test again."""
SHARED: pytest.StashKey[SharedBroker] = _new_key()
"""Stores the session-wide broker, once a fixture or an option has required it."""
UNRELATED: pytest.StashKey[Sequence[object]] = _new_key()
"""Stores the threads and child processes that existed before pytest loaded the project's code."""


def is_exploring(config: pytest.Config) -> bool:
    """Return whether the command line asks for fault exploration."""
    return any(map(config.getoption, (EXPLORE, CASE, UPDATE_BASELINE)))
