"""Which module speaks which URL scheme. It is imported when it is used.

Adding a transport to the project is one row here; an application adds its own with `register`, a
package that is installed by an entry point. A scheme never names a module directly: a URL, which
may come from outside, must not decide what is imported.
"""

from __future__ import annotations

import re
import sys
from functools import cache
from importlib import import_module
from importlib.metadata import entry_points
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

    from .base import Transport

__all__ = [
    "TRANSPORT_ALIASES",
    "get_end",
    "get_transport",
    "get_transport_cls",
    "is_end",
    "known",
    "register",
    "resolve_transport",
    "scheme_of",
]

_MODULES = {
    "amqp": "minibroker_client.transport.amqp",
    "amqps": "minibroker_client.transport.amqp",
    "azureservicebus": "minibroker_client.remote.servicebus",
    "file": "minibroker_client.transport.file",
    "memory": "minibroker_client.transport.memory",
    "minibroker": "minibroker_client.transport.native",
    "minibrokers": "minibroker_client.transport.native",
    "mongodb": "minibroker_client.remote.mongodb",
    "mongodb+srv": "minibroker_client.remote.mongodb",
    "nats": "minibroker_client.remote.nats",
    "redis": "minibroker_client.remote.redis",
    "rediss": "minibroker_client.remote.redis",
    "sentinel": "minibroker_client.remote.redis",
    "sqs": "minibroker_client.remote.sqs",
    "valkey": "minibroker_client.remote.redis",
    "valkeys": "minibroker_client.remote.redis",
}
TRANSPORT_ALIASES = _MODULES
"""Kombu's name for this table. Here a module offers a `transport`, see docs/howto-transport.md."""
_SAME = {"librabbitmq": "amqp", "pyamqp": "amqp"}
"""What Kombu and Celery call AMQP by other libraries."""
_CLASS = re.compile(r"kombu\.transport\.(\w+)[:.](SSL|Sentinel)?Transport")
"""How Kombu names a transport by its class."""
_ENDS = {
    "mqtt": "minibroker_client.bridge.mqtt",
    "mqtts": "minibroker_client.bridge.mqtt",
}
"""Schemes that are for the ends of bridges only."""
GROUP = "minibroker.transports"
"""The group of entry points by which installed packages add schemes: a name and its module."""


@cache
def _installed() -> dict[str, EntryPoint]:
    return {point.name: point for point in entry_points(group=GROUP)}


def known() -> list[str]:
    """The URL schemes that can be used, in alphabetical order."""
    return sorted({*_MODULES, *_installed()})


def register(scheme: str, module: str) -> None:
    """Let URLs `scheme://…` use the module of that dotted name, which offers a `transport`."""
    _MODULES[scheme] = module


def get_transport(scheme: str) -> Transport:
    """The transport of a URL scheme.

    `ValueError` names the known schemes when there is none of that name; `ImportError` comes from a
    missing optional package.
    """
    if is_end(scheme):
        raise ValueError(f"{scheme}:// is an end of a bridge only, see docs/bridges.md")
    module = _MODULES.get(scheme)
    if module is None and scheme in _installed():
        module = _installed()[scheme].value
    if module is None and "." in scheme:
        raise ValueError(f"Invalid transport scheme: {scheme!r}, a URL does not name a module")
    if module is None:
        names = ", ".join(f"{name}://" for name in known())
        instead = " (for a directory write file:///directory)" if scheme == "filesystem" else ""
        raise ValueError(f"no transport for URL scheme {scheme!r}{instead}; there is: {names}")
    return _imported(scheme, module)


def _imported(scheme: str, module: str) -> Transport:
    """The transport of a module. `ImportError` names what there is, where that is not there."""
    try:
        transport: Transport = import_module(module).transport
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise  # what it needs itself
        there = ", ".join(f"{name}://" for name, each in _MODULES.items() if _is_there(each))
        raise ImportError(
            f"{scheme}:// needs the module {module}, which is not there; there is: {there}. "
            "A frozen program is to be built with all modules of minibroker_client",
            name=error.name,
        ) from error
    if type(transport).__module__.startswith("minibroker_client."):
        return transport
    # Not at the top: most programs use none but ours.
    released: Any = import_module(f"{__name__}.released")
    adapted: Transport = released.ReleasedTransport(transport)
    return adapted


def _is_there(module: str) -> bool:
    if module in sys.modules:  # also that of the program itself, which nobody could find
        return True
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # of its package
        return False


def scheme_of(name: str) -> str:
    """The scheme of a transport that may be called by another name of Kombu's."""
    kombus = _CLASS.fullmatch(name)
    if kombus is not None:
        kind = kombus[2] or ""
        name = {"SSL": "amqps", "Sentinel": "sentinel"}.get(kind, kombus[1].lower())
    return _SAME.get(name, name)


def get_transport_cls(transport: str | None = None) -> type[Any]:
    """The class of `connection.transport` for a URL scheme, by default `amqp`.

    `ValueError` names the known schemes when there is none of that name.
    """
    scheme = scheme_of(transport or "amqp")
    found = get_transport(scheme)
    # Not at the top: it is made of parts of the client that ask this module for transports.
    kinds: Any = import_module(f"{__name__}.kombu")
    kind: type[Any] = kinds.class_of(scheme, found.capabilities, found.default_port)
    return kind


resolve_transport = get_transport_cls


def is_end(scheme: str) -> bool:
    """Whether a URL scheme is for the ends of bridges only."""
    return scheme in _ENDS and scheme not in _MODULES


def get_end(scheme: str) -> Transport:
    """`get_transport` for the end of a bridge."""
    if not is_end(scheme):
        return get_transport(scheme)
    return _imported(scheme, _ENDS[scheme])
