"""Base classes for exchanges and queues, which can be bound to a channel."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import Any, ClassVar, Self

from .channel import Channel, ConnectionLike, maybe_channel
from .exceptions import NotBoundError

__all__ = ["Entity", "MaybeChannelBound", "Object"]


class Object:
    """A base class for application records whose attributes are set from keyword arguments.

    Subclasses list `(name, type)` pairs in `attrs`. An omitted argument defaults to the class
    attribute, or to `None`. If `type` is not `None`, it is called to convert the argument.
    Instances can be copied and pickled.
    """

    attrs: ClassVar[tuple[tuple[str, Callable[[Any], Any] | None], ...]] = ()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        for name, convert in self.attrs:
            value = kwargs.get(name)
            if value is None:
                value = getattr(self, name, None)
            elif convert is not None:
                value = convert(value)
            setattr(self, name, value)

    def as_dict(self, recurse: bool = False) -> dict[str, Any]:
        """Return the attributes as a dict. With `recurse`, convert nested objects as well."""
        return {name: as_dict_value(getattr(self, name), recurse) for name, _ in self.attrs}

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (type(self), self.as_dict())

    def __copy__(self) -> Self:
        return type(self)(**self.as_dict())


def _unpickled(cls: type[Object], values: dict[str, Any]) -> Object:
    return cls(**values)


class Entity:
    """The base class of `Exchange` and `Queue`: a declaration that can be bound to a channel.

    An unbound entity is a plain value. `bind` returns a copy that is attached to a channel and can
    be declared and used. This is unrelated to AMQP bindings, which route messages.

    `attrs` lists the attributes that `as_dict` returns, in order. Entities compare by value but
    hash by name only, because the other attributes may change. Pickling preserves everything except
    the channel.
    """

    attrs: ClassVar[tuple[str, ...]] = ()
    can_cache_declaration: bool = False
    """Whether it is enough to declare the entity once per connection."""

    name: str = ""
    _channel: Channel | ConnectionLike | None = None

    def __call__(self, channel: Channel | ConnectionLike) -> Self:
        """Return a copy of the entity that is bound to `channel`. Shorthand for `bind`."""
        return self.bind(channel)

    def bind(self, channel: Channel | ConnectionLike) -> Self:
        """Create a copy of the entity that is bound to a channel.

        Args:
            channel: A channel, or a connection whose default channel is opened on first use.

        Returns:
            The bound copy. The original is unchanged.
        """
        bound = copy(self)
        bound._channel = None
        return bound.maybe_bind(channel)

    def maybe_bind(self, channel: Channel | ConnectionLike | None) -> Self:
        """Bind the entity in place, unless it is already bound.

        Args:
            channel: A channel or connection. `None` leaves the entity unchanged.

        Returns:
            The entity itself.
        """
        if self._channel is None and channel is not None:
            self._channel = channel
            self.when_bound()
        return self

    def revive(self, channel: Channel | ConnectionLike) -> None:
        """Move a bound entity to a new channel after a reconnect. An unbound entity stays unbound.

        Args:
            channel: The new channel or connection.
        """
        if self._channel is not None:
            self._channel = channel
            self.when_bound()

    def when_bound(self) -> None:
        """Run after the entity has been bound to a channel. Subclasses may override this hook."""

    @property
    def is_bound(self) -> bool:
        """Whether the entity is bound to a channel."""
        return self._channel is not None

    @property
    def channel(self) -> Channel:
        """The channel that the entity is bound to. Raises `NotBoundError` if it is unbound."""
        channel = self._channel
        if channel is None:
            raise NotBoundError(
                f"{self!r} is not bound to a channel: call bind(channel) and use the copy it "
                "returns"
            )
        return maybe_channel(channel)

    def as_dict(self, recurse: bool = False) -> dict[str, Any]:
        """Convert the entity to a dict.

        Args:
            recurse: Also convert nested exchanges and bindings.

        Returns:
            The attributes listed in `attrs`, by name.
        """
        return {name: as_dict_value(getattr(self, name), recurse) for name in self.attrs}

    def __getstate__(self) -> dict[str, Any]:
        state = self.__dict__.copy()
        state.pop("_channel", None)
        return state

    def __copy__(self) -> Self:
        duplicate = self.__class__.__new__(self.__class__)
        duplicate.__dict__.update(self.__dict__)
        return duplicate

    def _attributes_equal(self, other: Entity, names: tuple[str, ...]) -> bool:
        return all(getattr(self, name) == getattr(other, name) for name in names)

    def __repr__(self) -> str:
        if self._channel is None:
            return f"<unbound {self}>"
        if isinstance(self._channel, Channel):
            return f"<{self} bound to chan:{self._channel.channel_id}>"
        return f"<{self} bound to {self._channel!r}>"


MaybeChannelBound = Entity
"""Kombu's name for `Entity`."""


def as_dict_value(value: Any, recurse: bool) -> Any:
    """Return an attribute's value for `as_dict`."""
    if not recurse:
        return value
    if isinstance(value, (list, tuple)):
        return [as_dict_value(item, recurse) for item in value]
    inner = getattr(value, "as_dict", None)
    return value if inner is None else inner(recurse=True)
