"""The value of `channel.connection` while a channel cannot be used."""

from __future__ import annotations

from typing import Any, cast


class _UnavailableConnection:
    """A falsy proxy for a connection."""

    __slots__ = ("_target",)
    _target: Any

    def __init__(self, connection: object) -> None:
        object.__setattr__(self, "_target", connection)

    def __bool__(self) -> bool:
        return False

    def __getattribute__(self, name: str) -> Any:
        return getattr(_target_of(self), name)  # including `__class__`, for `isinstance`

    def __setattr__(self, name: str, value: object) -> None:
        setattr(_target_of(self), name, value)

    def __eq__(self, other: object) -> bool:
        return bool(other == _target_of(self))

    def __hash__(self) -> int:
        return hash(_target_of(self))

    def __enter__(self) -> Any:
        return _target_of(self).__enter__()

    def __exit__(self, *details: object) -> None:
        _target_of(self).__exit__(*details)

    def __repr__(self) -> str:
        return repr(_target_of(self))


def _target_of(proxy: _UnavailableConnection) -> Any:
    return object.__getattribute__(proxy, "_target")


def as_unavailable[C](connection: C) -> C:
    """Return an object that is falsy, and otherwise behaves like `connection`.

    py-amqp sets `channel.connection` to `None` when the channel ends, and Kombu programs test that
    before a late ack. `None` itself would break programs that reconnect through the attribute.
    """
    return cast("C", _UnavailableConnection(connection))
