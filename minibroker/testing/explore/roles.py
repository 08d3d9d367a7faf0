"""Decides from a call stack whether the test or the application opens a connection."""

from __future__ import annotations

import asyncio
import queue
import threading
import traceback
from collections.abc import Collection
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from types import FrameType

from ..consumers.errors import comes_from_client
from ..libraries import (
    APPLICATION_ROLES,
    Role,
    Source,
    callers,
    module_of,
    role_of,
    role_of_module,
    source_of,
)
from ..patches.origins import Origin
from ..waiting.threads import running_loop
from .evidence import CallerError

RUNNER_PACKAGES = ("_pytest", "pytest", "pluggy")
CONSUMERS = "minibroker.testing.consumers.background"
"""The module that re-raises the exceptions of background consumers."""
TEST_DIRECTORIES = frozenset({"test", "tests"})


def is_runner(source: Source) -> bool:
    """Return whether a module is part of pytest or of one of its plugins."""
    return source.module.startswith(RUNNER_PACKAGES) or Path(source.file).stem == "pytest"


class Classifier:
    """Attributes a stack to its innermost frame that is not in a client or the standard library.

    Args:
        test_file: The file of the running test.
        root: The root directory of the project.
        patterns: The patterns for the names of test files.
    """

    def __init__(self, test_file: Path, root: Path, patterns: Collection[str]) -> None:
        self._test_file, self._root, self._patterns = test_file, root, patterns
        self._is_test_file = cache(self._classify_file)
        self._test_thread = threading.current_thread()
        self.test_loop: asyncio.AbstractEventLoop | None = None
        """The event loop in the test's thread, in which the application may be running."""

    def __call__(self, innermost: FrameType) -> Origin | None:
        """Return the origin that a stack shows, or `None` if it has only library frames."""
        in_loop = (loop := running_loop()) is not None
        if in_loop and threading.current_thread() is self._test_thread:
            self.test_loop = loop
        task = asyncio.current_task() if in_loop else None
        outermost = None if task is None else getattr(task.get_coro(), "cr_frame", None)
        for frame in callers(innermost):
            module = module_of(frame)
            if role_of(frame) in APPLICATION_ROLES:
                return Origin(None, self._is_test(frame), f"{module}.{frame.f_code.co_qualname}")
            if frame is outermost or module == "asyncio.events":
                break  # the remaining frames only run the loop
        return None

    def _is_test(self, frame: FrameType) -> bool:
        return self.is_test_code(source_of(frame))

    def is_test_code(self, source: Source) -> bool:
        """Return whether a module belongs to the tests, and not to the application."""
        if role_of_module(source.module) is not Role.USER:
            return False
        return is_runner(source) or self._is_test_file(source.file)

    def has_test_loop(self) -> bool:
        """Return whether the test's event loop can still run after the test function."""
        return self.test_loop is not None and not self.test_loop.is_closed()

    def caller_error(self, error: BaseException) -> CallerError | None:
        """Return the kind of an exception that the application or a client raised to the test."""
        if isinstance(error, BaseExceptionGroup):
            return next(filter(None, map(self.caller_error, error.exceptions)), None)
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        in_background = any(module_of(each).startswith(CONSUMERS) for each in frames)
        if in_background or isinstance(error, AssertionError) or not isinstance(error, Exception):
            return None
        # These report a message that has not arrived, and not the fault itself.
        if comes_from_client(error, ignored=(TimeoutError, queue.Empty, asyncio.QueueEmpty)):
            return CallerError.CONNECTION
        innermost = [each for each in frames if role_of(each) in APPLICATION_ROLES][-1:]
        return None if all(map(self._is_test, innermost)) else CallerError.OTHER

    def _classify_file(self, name: str) -> bool:
        path = Path(name)
        if path == self._test_file or path.name == "conftest.py":
            return True
        if any(fnmatch(path.name, each) for each in self._patterns):
            return True
        if not path.is_relative_to(self._root) or "site-packages" in path.parts:
            return False
        return not TEST_DIRECTORIES.isdisjoint(path.relative_to(self._root).parts)
