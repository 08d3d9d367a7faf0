"""The pytest plugin for `minibroker_fail_on_task_error`.

A worker in this process reports its tasks through Celery's signals. One in another process sends
task events, which pass through the test broker.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime
from importlib import import_module
from math import inf
from typing import Any

import pytest

from ..common.real_time import monotonic
from ..history.records import TaskReport
from ..management.task_reports import reports_in
from .faults.case import Case
from .kit_broker import TestBroker, creation_listeners
from .plugin_fixtures import REAL
from .plugin_state import ALLOW_TASK_ERRORS, IS_RERUN, SHARED, TASK_ERRORS
from .waiting.deadline import Deadline

ADVICE = f"If that is intended, mark the test with @pytest.mark.{ALLOW_TASK_ERRORS}."
NO_EVENTS = (
    f"{TASK_ERRORS} cannot check this test, because the worker sent no task events: start it with "
    "--task-events, or set worker_send_task_events = True"
)


@dataclass(slots=True)
class Attempt:
    """The latest delivery of a task."""

    broker: TestBroker
    delivery: Case
    headers: Mapping[str, Any]
    changed: float = field(default_factory=monotonic)
    """The time of the delivery, or of its ack."""

    @property
    def is_unacked(self) -> bool:
        """Whether the worker still holds the delivery."""
        channel, entry = self.delivery.channel, self.delivery.entry
        return channel is not None and entry is not None and entry.tag in channel._unacked

    @property
    def is_scheduled(self) -> bool:
        """Whether the worker is waiting for the task's ETA, on the test's clock or in real time."""
        if not (eta := self.headers.get("eta")) or self.delivery.entry is None:
            return False
        is_later = datetime.fromisoformat(eta).astimezone(UTC) > datetime.now(UTC)
        return is_later or self.broker._activity.is_parked(self.delivery.entry)


class Tasks:
    """The Celery tasks of one test, by their IDs."""

    def __init__(self) -> None:
        self.has_reports = False
        self.failures: dict[str, str] = {}
        """The name and the traceback of each task that has failed."""
        self._attempts: dict[str, Attempt] = {}
        self._ended: set[str] = set()
        self._retries: Counter[str] = Counter()

    def on_event(self, broker: TestBroker, case: Case) -> None:
        """Record the delivery of a task, or a worker's report. The broker's lock is held."""
        if case.message is None:
            return
        headers = case.message.headers
        task_id = str(headers.get("id"))
        if case.kind == "delivery" and "task" in headers and "id" in headers:
            self._attempts[task_id] = Attempt(broker, case, headers)
        elif case.kind == "ack" and task_id in self._attempts:
            self._attempts[task_id].changed = monotonic()
        elif case.kind == "publish" and case.routing_key.startswith("task."):
            self.has_reports |= "hostname" in headers and case.routing_key != "task.sent"
            for report in reports_in(case.message):
                self._on_report(report)

    def _on_report(self, report: TaskReport) -> None:
        if (attempt := self._attempts.get(report.task_id)) is None:
            return  # it is from an earlier test
        if report.state == "failed" and (failure := report.failure) is not None:
            traceback = failure.traceback or ""
            self.on_failure(report.task_id, attempt.headers["task"], failure.exception, traceback)
        self.on_end(report.task_id, is_retried=report.state == "retried")

    def on_failure(self, task_id: str, name: str, exception: str, traceback: str) -> None:
        """Record an exception after which a task is not retried."""
        self.failures.setdefault(task_id, f"the task {name} raised {exception}\n{traceback}")

    def on_end(self, task_id: str, is_retried: bool = False) -> None:
        """Record the end of one attempt."""
        if is_retried:
            self._retries[task_id] += 1
        else:
            self._ended.add(task_id)

    def running(self, max_age: float = inf) -> list[str]:
        """Describe the tasks that a connected worker has not both acked and reported as ended."""
        return [
            f"task {each.headers['task']}[{task_id}] is running in a worker"
            for task_id, each in list(self._attempts.items())
            if monotonic() - each.changed < max_age and self._is_running(task_id, each)
        ]

    def _is_running(self, task_id: str, attempt: Attempt) -> bool:
        if attempt.delivery.dropped or attempt.delivery.connection.closed:
            return False
        if attempt.is_unacked:
            return not attempt.is_scheduled
        # The report of a retry may arrive after the delivery of the next attempt.
        is_retried = self._retries[task_id] > (attempt.headers.get("retries") or 0)
        return not (task_id in self._ended or is_retried)

    def describe_failures(self) -> str:
        """Return the reports of all failed tasks."""
        return "\n".join(list(self.failures.values()))


class TaskErrorPlugin:
    """Fails a test in which a Celery task has failed for good."""

    def __init__(self, config: pytest.Config) -> None:
        if config.getoption(REAL):
            raise pytest.UsageError(
                f"{TASK_ERRORS} cannot be combined with {REAL}: pass -o {TASK_ERRORS}=false"
            )
        try:
            signals = import_module("celery.signals")
        except ImportError:
            raise pytest.UsageError(f"{TASK_ERRORS} requires Celery") from None
        self._tasks = Tasks()
        self._brokers: list[TestBroker] = []
        stack = ExitStack()
        config.add_cleanup(stack.close)
        # `celery worker` reads each of its options from such a variable.
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("CELERY_WORKER_TASK_EVENTS", "1")
        for signal, receiver in [
            (signals.task_prerun, self._on_start),
            (signals.task_failure, self._on_failure),
            (signals.task_postrun, self._on_return),
            (signals.task_revoked, self._on_revoked),
        ]:
            signal.connect(receiver)
            stack.callback(signal.disconnect, receiver)
        if SHARED in config.stash:
            for broker in config.stash[SHARED]._brokers:
                self._watch(broker)
        creation_listeners.append(self._watch)
        stack.callback(creation_listeners.remove, self._watch)

    def _watch(self, broker: TestBroker) -> None:
        self._brokers = [*(each for each in self._brokers if not each.closed), broker]
        broker.faults._watchers.append(lambda case: self._tasks.on_event(broker, case))
        # A worker process reports no end for a task that raises `Ignore`, which must not fail
        # `settle`.
        broker._activity._tasks.append(lambda: self._tasks.running(Deadline(None).seconds / 2))

    def _on_start(self, sender: Any, **_: Any) -> None:
        self._tasks.has_reports |= not sender.request.is_eager

    def _on_failure(
        self, sender: Any, task_id: str, exception: object, einfo: Any, **_: Any
    ) -> None:
        if not sender.request.is_eager:  # otherwise its caller has the result
            self._tasks.on_failure(task_id, sender.name, repr(exception), str(einfo))

    def _on_return(self, task_id: str, state: str, **_: Any) -> None:
        self._tasks.on_end(task_id, is_retried=state == "RETRY")

    def _on_revoked(self, request: Any, **_: Any) -> None:
        self._tasks.on_end(request.id)

    def _is_busy(self) -> bool:
        if self._tasks.running():
            return True
        for broker in [each for each in self._brokers if not each.closed]:
            broker._activity.read_pending()  # the test or the last task may have sent another
        return bool(self._tasks.running())

    def _take_finished(self) -> Tasks:
        deadline = Deadline(None)
        while self._is_busy() and deadline.pause():
            pass
        tasks, self._tasks = self._tasks, Tasks()
        return tasks

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        """Discard the tasks of the previous test."""
        self._tasks = Tasks()

    @pytest.hookimpl(trylast=True)  # after the test function, and only if it has passed
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Wait for the running tasks, and fail the test if one has raised."""
        tasks = self._take_finished()
        if item.get_closest_marker(ALLOW_TASK_ERRORS):
            return
        if tasks.failures:
            pytest.fail(f"{tasks.describe_failures()}\n{ADVICE}", pytrace=False)
        if tasks.running() and not tasks.has_reports:
            pytest.fail(NO_EVENTS, pytrace=False)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        """Add the tasks' exceptions to the report of a test that has failed by itself."""
        if call.when == "call" and call.excinfo and not item.stash.get(IS_RERUN, False):
            text = self._take_finished().describe_failures()
            item.add_report_section("call", "Celery task errors", text)
