"""Decides from a call stack whether the test or the application opens a connection."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Collection
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from types import FrameType

from ..libraries import Role, callers, module_of, role_of
from ..waiting.threads import running_loop

RUNNER_PACKAGES = ("_pytest", "pytest_")
TEST_DIRECTORIES = frozenset({"test", "tests"})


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

    def __call__(self, innermost: FrameType) -> bool | None:
        """Return whether a stack belongs to the test, or `None` if it has only library frames."""
        in_loop = (loop := running_loop()) is not None
        if in_loop and threading.current_thread() is self._test_thread:
            self.test_loop = loop
        task = asyncio.current_task() if in_loop else None
        outermost = None if task is None else getattr(task.get_coro(), "cr_frame", None)
        for frame in callers(innermost):
            module = module_of(frame)
            if role_of(frame) is Role.FRAMEWORK:
                return False
            if role_of(frame) is Role.USER:
                file = frame.f_code.co_filename
                return module.startswith(RUNNER_PACKAGES) or self._is_test_file(file)
            if frame is outermost or module == "asyncio.events":
                break  # the remaining frames only run the loop
        return None

    def _classify_file(self, name: str) -> bool:
        path = Path(name)
        if path == self._test_file or path.name == "conftest.py":
            return True
        if any(fnmatch(path.name, each) for each in self._patterns):
            return True
        if not path.is_relative_to(self._root) or "site-packages" in path.parts:
            return False
        return not TEST_DIRECTORIES.isdisjoint(path.relative_to(self._root).parts)
