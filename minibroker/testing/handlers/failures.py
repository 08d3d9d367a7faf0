"""The handlers that have raised an exception, and the rules that exempt them."""

from __future__ import annotations

import traceback
from collections.abc import Hashable, Iterable, Iterator
from typing import NamedTuple

from ..consumers.errors import comes_from_client
from ..consumers.run import ErrorTypes
from ..faults import Faults
from ..patches.origins import current_owner

MAX_FRAMES = MAX_REPORTS = 3
ADVICE = (
    "If that is intended, mark the test with @pytest.mark.broker(expected_errors={}), or pass "
    "that argument to TestBroker."
)


class Failure(NamedTuple):
    """The exception with which the latest attempt at a message has ended."""

    report: str
    error: BaseException | str
    """The exception, or only the name of its class if it was raised in another process."""

    @property
    def name(self) -> str:
        """The name of the exception's class."""
        return self.error if isinstance(self.error, str) else type(self.error).__name__

    def is_one_of(self, kinds: ErrorTypes) -> bool:
        """Return whether the exception has one of these classes, or a subclass."""
        if not isinstance(self.error, str):
            return isinstance(self.error, kinds)
        roots = kinds if isinstance(kinds, tuple) else (kinds,)
        return issubclass(Exception, kinds) or self.error in _class_names(*roots)


def traceback_of(error: BaseException) -> str:
    """Format the innermost frames of an exception."""
    return "".join(traceback.format_exception(error, limit=-MAX_FRAMES))


def retry_key(task_id: str) -> Hashable:
    """Return the key of the exception for which a Celery task is retried."""
    return task_id, "retry"


def _class_names(*kinds: type) -> Iterator[str]:
    for each in kinds:
        yield each.__name__
        yield from _class_names(*each.__subclasses__())


class Failures:
    """The failures on one test broker, by a key that all attempts at a message share.

    Threads share it without a lock, because each update is a single operation.
    """

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._by_key: dict[Hashable, Failure] = {}
        self.retrieved: set[Hashable] = set()
        """The keys whose outcome the test has fetched, which may precede a worker's report."""

    def add(self, key: Hashable, report: str, error: BaseException | str) -> None:
        """Record a failure. Call it in the handler's thread, if that is in this process."""
        if not isinstance(error, str):
            if (owner := current_owner()) is not None and owner.expects(error):
                return
            if self._faults.count and comes_from_client(error):
                return
        self._by_key[key] = Failure(report.rstrip(), error)

    def on_success(self, key: Hashable) -> None:
        """Discard the failure of an earlier attempt, which has turned out to be a retry."""
        self._by_key.pop(key, None)

    def take(self, expected: ErrorTypes, of_jobs: Iterable[Failure]) -> list[str]:
        """Discard all failures, and describe those that the test has not accounted for."""
        taken, retrieved = self._by_key, self.retrieved
        self._by_key, self.retrieved = {}, set()
        unread = [each for key, each in list(taken.items()) if key not in retrieved]
        found = [each for each in [*unread, *of_jobs] if not each.is_one_of(expected)]
        names = list(dict.fromkeys(each.name for each in found))
        reports = list(dict.fromkeys(each.report for each in found))[:MAX_REPORTS]
        argument = names[0] if len(names) == 1 else f"({', '.join(names)})"
        return [*reports, ADVICE.format(argument)] if found else []


watched: list[Failures] = []
"""Those of the open brokers that a framework may be using. Its patches do not know the broker."""
