"""Notes the Celery tasks whose outcome the test has retrieved through their results."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import wraps
from importlib import import_module
from typing import Any

from ..patches.installer import Function, install
from .failures import retry_key, watched

NOT_SUCCEEDED = frozenset({"FAILURE", "RETRY"})


def watch_results(holder: object) -> None:
    """Patch Celery's result classes until `holder` is released."""
    results = import_module("celery.result")
    install(
        holder,
        [
            (results.AsyncResult, "_get_task_meta", _wrap_read),  # `state`, `result` and the like
            *((results.AsyncResult, name, _wrap_get) for name in ("get", "wait")),
            *((results.ResultSet, name, _wrap_get) for name in ("join", "join_native")),
        ],
    )


def _wrap_get(real: Function) -> Function:
    @wraps(real)
    def get(result: Any, *arguments: Any, **options: Any) -> Any:
        _note_retrieved(result)
        return real(result, *arguments, **options)

    return get


def _wrap_read(real: Function) -> Function:
    @wraps(real)
    def read(result: Any) -> Any:
        outcome = real(result)
        # `ready` reads `state`, but does not say how the task has ended.
        if outcome["status"] in NOT_SUCCEEDED and sys._getframe(2).f_code.co_name != "ready":
            _note_retrieved(result, only_retry=outcome["status"] == "RETRY")
        return outcome

    return read


def _note_retrieved(result: Any, only_retry: bool = False) -> None:
    if not sys.modules["celery"].current_task:  # a worker reads the results of a chord
        for failures in list(watched):
            failures.retrieved.update(map(retry_key, _task_ids(result)))
            failures.retrieved.update(() if only_retry else _task_ids(result))


def _task_ids(result: Any) -> Iterator[str]:
    """Yield the tasks whose exception a result passes on: its own, a chain's and a group's."""
    if result is not None:
        yield getattr(result, "id", "")
        for each in [result.parent, *getattr(result, "results", ())]:
            yield from _task_ids(each)
