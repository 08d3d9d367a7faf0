"""Finds the Celery applications of this process without importing Celery."""

from __future__ import annotations

import sys
from typing import Any


def celery_apps() -> list[Any]:
    """Return the live applications. Celery's list is private, so a later version may give none."""
    state = sys.modules.get("celery._state")
    return list(getattr(state, "_get_active_apps", tuple)())
