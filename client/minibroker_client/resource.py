"""The base class for pools of resources that are expensive to create."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import ExitStack
from typing import Any, Self, cast

from minibroker.common.condition import Condition
from minibroker.common.interrupts import (
    hands_over_if_embedded,
    interruptible,
    uninterruptible_if_embedded,
)
from minibroker.common.real_time import monotonic

from .blocking.closing import close_without_masking
from .exceptions import LimitExceeded

__all__ = ["Resource"]


class Resource[T]:
    """A thread-safe pool of at most `limit` resources, used through `acquire` and `release`.

    The most recently released resource is reused first. Without a limit (`None` or 0), resources
    are created on demand and closed when they are released.
    """

    LimitExceeded: type[LimitExceeded] = LimitExceeded

    def __init__(self, limit: int | None = None) -> None:
        self._limit = _validated_limit(limit)
        self._closed = False
        self._free: list[T] = []
        self._used: set[T] = set()
        self._pending = 0
        self._changed = Condition()

    @property
    def _is_embedded(self) -> bool:
        return False

    @abstractmethod  # Not an ABC: as in Kombu, a subclass may omit this method.
    def new(self) -> T:
        """Create a resource. Subclasses must implement this method."""
        raise NotImplementedError(f"{type(self).__name__} must implement new()")

    def prepare(self, resource: T) -> T:
        """Prepare and return a resource that is being acquired. Subclasses may
        override this hook.
        """
        return resource

    def release_resource(self, resource: T) -> None:
        """Clean up a resource that is being released. Subclasses may override this hook."""

    def close_resource(self, resource: T) -> None:
        """Close a resource permanently by calling its `close` method."""
        cast("Any", resource).close()

    @hands_over_if_embedded
    def acquire(self, block: bool = False, timeout: float | None = None) -> T:
        """Take a resource from the pool, creating one if the limit allows.

        Args:
            block: Wait for a resource if all are in use.
            timeout: Maximum time to wait with `block`, in seconds. `None` waits indefinitely.

        Returns:
            The resource. Call its `release` method to return it.

        Raises:
            LimitExceeded: All resources are in use.
            RuntimeError: The pool is closed.
        """
        resource = self._reserve(block, timeout)
        try:
            resource = self.prepare(self.new() if resource is None else resource)
        except BaseException:
            with self._changed:
                self._pending -= 1
                self._changed.notify()
            raise
        with self._changed:
            self._pending -= 1
            self._used.add(resource)
        return resource

    def _reserve(self, block: bool, timeout: float | None) -> T | None:
        """Reserve a pool slot. Return an idle resource, or `None` if a new one must be created."""
        end = None if timeout is None else monotonic() + timeout
        with self._changed:
            while True:
                if self._closed:
                    raise RuntimeError("cannot acquire from a closed pool")
                if self._free or not self._limit or self._in_use() < self._limit:
                    self._pending += 1
                    return self._free.pop() if self._free else None
                left = None if end is None else end - monotonic()
                if not block or (left is not None and left <= 0):
                    raise self.LimitExceeded(self._limit)
                self._wait(left)

    @interruptible
    def _wait(self, timeout: float | None) -> None:
        self._changed.wait(timeout)

    def _in_use(self) -> int:
        return len(self._used) + self._pending

    @uninterruptible_if_embedded
    def release(self, resource: T) -> None:
        """Return a resource to the pool.

        Args:
            resource: The resource. It is ignored if it was already released or replaced.
        """
        with self._changed:
            if resource not in self._used:
                return
            self._used.discard(resource)
            keep = not self._closed and self._limit and self._in_use() < self._limit
            if keep:
                self.release_resource(resource)
                self._free.append(resource)
            self._changed.notify()
        if not keep:
            self.release_resource(resource)
            self.close_resource(resource)

    @uninterruptible_if_embedded
    def replace(self, resource: T) -> None:
        """Close a broken resource and free its slot for a new one.

        Args:
            resource: The resource to discard.
        """
        with self._changed:
            self._used.discard(resource)
            self._changed.notify()
        self.close_resource(resource)

    def force_close_all(self, close_pool: bool = True) -> None:
        """Close all resources, including any that are in use.

        Args:
            close_pool: Also close the pool, so that `acquire` fails from now on.
        """
        with self._changed:
            if self._closed:
                return
            self._closed = close_pool
            closing = [*self._used, *self._free]
            self._used.clear()
            self._free.clear()
            self._changed.notify_all()
        with ExitStack() as stack:  # an error must not leave the others open
            for resource in reversed(closing):
                stack.callback(self.close_resource, resource)

    def resize(
        self, limit: int | None, force: bool = False, ignore_errors: bool = False,
        reset: bool = False,
    ) -> None:  # fmt: skip
        """Change the limit and close idle resources that exceed it.

        Args:
            limit: The new limit. `None` or 0 means no limit.
            force: Shrink a pool that is in use by closing all its resources.
            ignore_errors: Shrink a pool that is in use, leaving acquired resources open.
            reset: Close all resources.

        Raises:
            RuntimeError: The pool is in use and would shrink, and neither `force` nor
                `ignore_errors` is set.
            TypeError: `limit` is not a non-negative integer or `None`.
        """
        limit = _validated_limit(limit)
        with self._changed:
            before = self._limit or 0
            shrinks = bool(self._used) and 0 < (limit or 0) < before
        if shrinks and not ignore_errors:
            if not force:
                raise RuntimeError(
                    f"cannot shrink a pool in use from {self._limit} to {limit}: release its "
                    "resources first, or pass force=True"
                )
            reset = True
        if reset:
            self.force_close_all(close_pool=False)
        surplus: list[T] = []
        with self._changed:
            self._limit = limit
            while self._free and limit and len(self._free) + self._in_use() > limit:
                surplus.append(self._free.pop(0))
            self._changed.notify_all()
        for resource in surplus:
            self.close_resource(resource)

    @property
    def limit(self) -> int | None:
        """The maximum number of resources. `None` or 0 means no limit."""
        return self._limit

    @limit.setter
    def limit(self, limit: int | None) -> None:
        self.resize(limit)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Close the pool and all its resources."""
        close_without_masking(self.force_close_all, None)


def _validated_limit(limit: Any) -> int | None:
    if limit is not None and (isinstance(limit, bool) or not isinstance(limit, int) or limit < 0):
        raise TypeError(f"the pool limit must be a non-negative integer or None, got {limit!r}")
    return limit
