"""Support for the former names of renamed channel and driver members.

Released names keep working in both directions:

- Code that calls a former name on a built-in class reaches the current member (`with_old_names`).
- The client uses a third-party implementation that defines only the former name
  (`implemented_name`, `with_both_names`).

None of this runs per message.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from inspect import getattr_static, isfunction
from typing import Any, Generic, TypeVar, cast

C = TypeVar("C", bound=type)
T = TypeVar("T")

CHANNEL_NAMES = {"continue_delivery_tags": "go_on_from", "requeue_unseen": "give_back"}
"""The former name of each renamed `TransportChannel` method."""
DRIVER_NAMES = {"register_queue": "know", "topology": "facts"}
"""The former name of each renamed `Driver` member."""
_OLD_NAMES = CHANNEL_NAMES | DRIVER_NAMES


class Proxy(Generic[T]):
    """An object that forwards unknown attributes to the object that it wraps."""

    def __init__(self, inner: T) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class _Alias:
    """A class attribute that resolves to the member with another name."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        # Take a method from the class. On the instance, `with_both_names` may have pointed the
        # current name at an override that reaches this alias through `super()`.
        member = getattr(owner, self._name, None)
        if isfunction(member):
            return member.__get__(instance, owner)
        return self if instance is None else getattr(instance, self._name)


def with_old_names(names: Mapping[str, str]) -> Callable[[C], C]:
    """Return a class decorator that adds the former `names` as aliases of the current ones."""

    def decorate(cls: C) -> C:
        for name, old_name in names.items():
            setattr(cls, old_name, _Alias(name))
        return cls

    return decorate


def implemented_name(target: object, name: str) -> str:
    """Return `name`, or its former name if a channel or driver implements the member under that."""
    old_name = _OLD_NAMES[name]
    member = getattr_static(target, old_name, None)
    if member is not None:
        return name if isinstance(member, _Alias) else old_name
    return old_name if hasattr(target, old_name) and not hasattr(target, name) else name


def with_both_names(channel: T) -> T:
    """Make a third-party channel's renamed methods available under both names, and return it.

    The missing name is set on the instance, so that other calls pay for no proxy.
    """
    for name, old_name in CHANNEL_NAMES.items():
        used = implemented_name(channel, name)
        other = old_name if used == name else name
        method = getattr(channel, used, None)
        if method is None or getattr(channel, other, None) == method or _overrides(channel, other):
            continue
        channel = with_attribute(channel, other, method)
    return channel


def with_attribute(channel: T, name: str, value: object) -> T:
    """Set an attribute on a channel and return it. Only one that cannot store it is wrapped."""
    try:
        object.__setattr__(channel, name, value)  # a proxy's own `__setattr__` may forward
    except AttributeError:
        channel = cast("T", Proxy(channel))
        setattr(channel, name, value)
    return channel


def _overrides(channel: object, name: str) -> bool:
    """Return whether third-party code, not a built-in base class, defines the attribute."""
    member = getattr_static(channel, name, None)
    module = getattr(member, "__module__", None) or ""
    return member is not None and not module.startswith("minibroker_client.")
