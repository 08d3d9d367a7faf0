"""The keyword arguments that workers and job clients pass on, as types and at run time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from inspect import signature
from typing import Any, TypedDict

from minibroker.common.advice import did_you_mean

from ...settings.parameters import Password


class ConnectionOptions(TypedDict, total=False):
    """The arguments of `aio.connect`."""

    userid: str | None
    password: Password
    virtual_host: str | None
    port: int | None
    ssl: bool | Mapping[str, Any]
    connect_timeout: float | None
    heartbeat: float | None
    recover: bool
    accept: Iterable[str] | None
    transport_options: Mapping[str, Any] | None


class CallOptions(TypedDict, total=False):
    """The arguments of `JobClient.call`, apart from `result_type`."""

    timeout: float | None
    headers: Mapping[str, Any] | None
    serializer: str | None
    compression: str | None
    priority: int


def check_names(owner: object, init: Callable[..., None], options: Iterable[str]) -> None:
    """Raise `TypeError` with a suggestion if a constructor has received an unknown keyword."""
    known = ConnectionOptions.__annotations__
    for name in options:
        if name not in known:
            hint = did_you_mean(name, [*signature(init).parameters, *known])
            raise TypeError(
                f"{type(owner).__name__}() got an unexpected keyword argument {name!r}{hint}"
            )
