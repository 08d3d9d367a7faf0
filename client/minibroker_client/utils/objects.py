"""A cached property with setter and deleter hooks."""

from __future__ import annotations

from collections.abc import Callable
from threading import RLock
from typing import Any, Self, overload

__all__ = ["cached_property"]


class cached_property[T]:  # noqa: N801 -- Kombu's name, and Python's
    """A thread-safe `functools.cached_property` with hooks for setting and deleting the value.

    `fset(instance, value)`, or a function decorated with `@name.setter`, returns the value to
    store. `fdel(instance, value)`, or a function decorated with `@name.deleter`, receives the value
    that was stored.
    """

    def __init__(
        self,
        fget: Callable[[Any], T],
        fset: Callable[[Any, Any], T] | None = None,
        fdel: Callable[[Any, T], object] | None = None,
    ) -> None:
        self.func = fget
        self.attrname = fget.__name__
        self.lock = RLock()
        self._set = fset
        self._delete = fdel
        self.__doc__ = fget.__doc__

    def __set_name__(self, owner: type, name: str) -> None:
        self.attrname = name

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> T: ...
    def __get__(self, instance: object, owner: type | None = None) -> T | Self:
        if instance is None:
            return self
        kept = instance.__dict__
        if self.attrname not in kept:
            with self.lock:
                if self.attrname not in kept:
                    kept[self.attrname] = self.func(instance)
        value: T = kept[self.attrname]
        return value

    def __set__(self, instance: object, value: Any) -> None:
        with self.lock:
            if self._set is not None:
                value = self._set(instance, value)
            instance.__dict__[self.attrname] = value

    def __delete__(self, instance: object) -> None:
        with self.lock:
            if self.attrname in instance.__dict__:
                value = instance.__dict__.pop(self.attrname)
                if self._delete is not None:
                    self._delete(instance, value)

    def setter(self, fset: Callable[[Any, Any], T]) -> cached_property[T]:
        """Return a copy of the property that uses `fset` as its setter hook."""
        return type(self)(self.func, fset, self._delete)

    def deleter(self, fdel: Callable[[Any, T], object]) -> cached_property[T]:
        """Return a copy of the property that uses `fdel` as its deleter hook."""
        return type(self)(self.func, self._set, fdel)
