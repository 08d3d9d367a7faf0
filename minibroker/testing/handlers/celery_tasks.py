"""Follows the Celery tasks that a test broker delivers, to find those that fail for good.

A worker in this process reports its tasks through Celery's signals. One in another process sends
task events, which pass through the test broker.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from math import inf
from typing import Any

from ...common.real_time import monotonic
from ...history.records import TaskReport
from ...management.task_reports import reports_in
from ...model.connection import Connection
from ...model.queues import Entry
from ..faults.case import Case
from .failures import Failures, retry_key

SIGNALS = frozenset({"Ignore", "Reject", "Retry"})
"""The exceptions with which a task instructs its worker."""
LAST_FRAME = re.compile(
    r'(?s).*\n  File "[^\n]*, in (?P<function>\S+)\n(?: [^\n]*\n)*(?P<kind>[\w.]+)'
)
RETRY_REPR = re.compile(r"(?s)Retry\(Retry\(\.\.\.\), (?P<cause>.*?), (?:[\d.]+|datetime\..*)\)")
"""The form in which a task event gives the exception of a retry."""


@dataclass(slots=True)
class Attempt:
    """The latest delivery of a task."""

    delivery: Case
    headers: Mapping[str, Any]
    changed: float = field(default_factory=monotonic)
    """The time of the delivery, or of its ack."""
    is_acked: bool = False
    is_received: bool = False
    """Whether a worker in this process has read the delivery."""

    @property
    def is_unacked(self) -> bool:
        """Whether the worker still holds the delivery."""
        channel, entry = self.delivery.channel, self.delivery.entry
        return channel is not None and entry is not None and entry.tag in channel._unacked

    @property
    def is_scheduled(self) -> bool:
        """Whether the task's ETA is in the future, in real time."""
        eta = self.headers.get("eta")
        return bool(eta) and datetime.fromisoformat(str(eta)).astimezone(UTC) > datetime.now(UTC)


class CeleryTasks:
    """The Celery tasks of one test broker, by their IDs."""

    def __init__(self, failures: Failures) -> None:
        self._failures = failures
        self.worker_connections: set[Connection] = set()
        """The connections that may belong to a worker in another process."""
        self._has_events = False
        self._attempts: dict[str, Attempt] = {}
        self._ended: set[str] = set()
        self._retries: Counter[str] = Counter()

    def clear(self) -> None:
        """Forget the tasks, so that their later reports do not concern the next test."""
        self._attempts, self._ended, self._retries = {}, set(), Counter()

    # -- a worker in this process

    def receivers(self) -> dict[str, Callable[..., None]]:
        """Return the receivers for Celery's signals, by the names of the signals."""
        return {
            "task_failure": self._on_failure,
            "task_internal_error": self._on_failure,  # such as an exception in `on_failure`
            "task_postrun": self._on_end,
            "task_received": self._on_received,
            "task_retry": self._on_retry,
            "task_success": self._on_success,
            "task_unknown": self._on_unknown,
        }

    def _on_failure(self, task_id: str, exception: Exception, einfo: object, **_: Any) -> None:
        if not _is_signal([each.__name__ for each in type(exception).__mro__], str(einfo)):
            self._add_failure(task_id, f"{exception!r}\n{einfo}", exception)

    def _on_retry(self, request: Any, reason: Any, einfo: object, **_: Any) -> None:
        if isinstance(error := getattr(reason, "exc", None), Exception):
            self._add_retry(request.id, f"{error!r}\n{einfo}", error)

    def _on_end(self, task_id: str, state: str | None = None, **_: Any) -> None:
        # The next attempt may end before the report of the retry, which must then be ignored.
        if state != "RETRY":
            self._failures.retrieved.add(retry_key(task_id))

    def _on_received(self, sender: Any, request: Any, **_: Any) -> None:
        if (attempt := self._attempts.get(request.id)) is not None:
            attempt.is_received = True
        if type(sender.pool).__module__ == "celery.concurrency.prefork":
            self._intercept_result(request)

    def _intercept_result(self, request: Any) -> None:
        """Intercept the result from a pool of child processes, whose signals stay in the child."""
        real = request.on_success

        def on_result(result: tuple[bool, Any, float], **options: Any) -> Any:
            has_failed, value, _ = result
            if has_failed:
                self._on_failure(request.id, value.exception, value)
            else:
                self._failures.on_success(request.id)
            if has_failed and isinstance(value.exception, sys.modules["celery.exceptions"].Retry):
                self._on_retry(request, value.exception, value)
            else:
                self._on_end(request.id)
            return real(result, **options)

        request.on_success = on_result

    def _on_success(self, sender: Any, **_: Any) -> None:
        self._failures.on_success(sender.request.id)

    def _on_unknown(self, **given: Any) -> None:
        error = sys.modules["celery.exceptions"].NotRegistered(given["name"])
        self._add_failure(given["id"], "NotRegistered", error)

    def _add_retry(self, task_id: str, text: str, error: Exception | str) -> None:
        text = f"{text.rstrip()}\nIts retry had not finished when the test ended."
        self._add_failure(task_id, text, error, retry_key(task_id))

    def _add_failure(
        self, task_id: str, text: str, error: Exception | str, key: Hashable = None
    ) -> None:
        # Any other task is eager, belongs to an earlier test, or has come from another broker.
        if (attempt := self._attempts.get(task_id)) is not None:
            report = f"the task {attempt.headers['task']} raised {text}"
            self._failures.add(task_id if key is None else key, report, error)

    # -- the broker's events

    def on_event(self, case: Case) -> None:
        """Record the delivery of a task, or a worker's report. The broker's lock is held."""
        if case.message is None:
            return
        headers = case.message.headers
        task_id = str(headers.get("id"))
        if case.kind == "delivery" and "task" in headers and "id" in headers:
            self._attempts[task_id] = Attempt(case, headers)
        elif case.kind == "ack" and task_id in self._attempts:
            attempt = self._attempts[task_id]
            attempt.changed, attempt.is_acked = monotonic(), True
        elif case.kind == "publish" and case.routing_key.startswith("task."):
            self._has_events |= "hostname" in headers and case.routing_key != "task.sent"
            for report in reports_in(case.message):
                self._on_report(report)

    def _on_report(self, report: TaskReport) -> None:
        task_id, attempt = report.task_id, self._attempts.get(report.task_id)
        if attempt is None or attempt.delivery.connection not in self.worker_connections:
            return
        if report.state == "failed" and (failure := report.failure) is not None:
            traceback = failure.traceback or ""
            name = _class_name(failure.exception, traceback)
            if not _is_signal([name], traceback):
                self._add_failure(task_id, f"{failure.exception}\n{traceback}", name)
        elif report.state == "succeeded":
            self._failures.on_success(task_id)
        if report.state == "retried":
            self._retries[task_id] += 1
            if (failure := report.failure) is not None:
                self._on_reported_retry(task_id, failure.exception, failure.traceback or "")
        else:
            self._ended.add(task_id)
            self._on_end(task_id)

    def _on_reported_retry(self, task_id: str, exception: str, traceback: str) -> None:
        if wrapped := RETRY_REPR.fullmatch(exception):
            exception = wrapped["cause"]
        if exception != "None":
            traceback = traceback.rpartition("\n\nDuring handling of")[0]
            self._add_retry(task_id, f"{exception}\n{traceback}", _class_name(exception, traceback))

    # -- running tasks

    def running(self, max_age: float = inf) -> list[str]:
        """Describe the tasks that a connected worker has received, and has not finished."""
        state = sys.modules.get("celery.worker.state")
        reserved = {each.id for each in list(getattr(state, "reserved_requests", ()))}
        return [
            f"task {each.headers['task']}[{task_id}] is running in a worker"
            for task_id, each in list(self._attempts.items())
            if monotonic() - each.changed < max_age
            if not (each.delivery.dropped or each.delivery.connection.closed)
            if task_id in reserved or self._is_running_elsewhere(task_id, each)
        ]

    def unread(self) -> list[Entry]:
        """Return the deliveries that a worker in this process may be about to read."""
        if "celery.worker.state" not in sys.modules:
            return []
        return [
            each.delivery.entry
            for each in list(self._attempts.values())
            if each.delivery.entry is not None and each.is_unacked
            if not (each.is_received or each.delivery.dropped)
            if each.delivery.connection not in self.worker_connections
        ]

    def lacks_events(self) -> bool:
        """Return whether a worker process has acked a task, but has never reported on one."""
        return not self._has_events and any(
            it.delivery.connection in self.worker_connections and it.is_acked
            for it in list(self._attempts.values())
        )

    def _is_running_elsewhere(self, task_id: str, attempt: Attempt) -> bool:
        if attempt.delivery.connection not in self.worker_connections:
            return False
        # The report of a retry may arrive after the delivery of the next attempt.
        reported, retries = self._retries[task_id], attempt.headers.get("retries") or 0
        if attempt.is_unacked:
            return not attempt.is_scheduled or (retries > 0 and not reported)
        return not (task_id in self._ended or reported > retries)


def _class_name(exception: str, traceback: str) -> str:
    frame = LAST_FRAME.match(traceback)  # an exception's repr need not name its class
    return (frame["kind"] if frame else exception.partition("(")[0]).split(".")[-1]


def _is_signal(class_names: list[str], traceback: str) -> bool:
    """Return whether an exception is an instruction. `retry` raises `Reject` if it has failed."""
    frame = LAST_FRAME.match(traceback)
    is_lost_retry = "Reject" in class_names and frame is not None and frame["function"] == "retry"
    return not (is_lost_retry or SIGNALS.isdisjoint(class_names))
