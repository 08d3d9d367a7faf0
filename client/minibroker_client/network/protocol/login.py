"""Client properties and SASL responses.

Source: RabbitMQ documentation, "Client properties".
"""

from __future__ import annotations

import platform
from collections.abc import Sequence
from typing import Any

from minibroker.version import __version__
from minibroker.wire.amqp import encode_table
from minibroker.wire.amqp.constants import (
    BLOCKED_DETAIL,
    LARGE_FRAMES,
    MARKS_JOBS,
    NO_DEFAULT_CONSUMER_TIMEOUT,
    PROBES_QUEUES,
)

from ...exceptions import AccessRefused
from ...transport.base import Address

CAPABILITIES = (
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "authentication_failure_close",
    BLOCKED_DETAIL,
    LARGE_FRAMES,
    MARKS_JOBS,
)


def client_properties(address: Address) -> dict[str, Any]:
    """Return the client properties for the handshake, including the `client_properties` option."""
    name = address.options.get("connection_name")
    capabilities = list[str](CAPABILITIES)
    if address.options.get("runs_jobs"):
        capabilities.append(PROBES_QUEUES)
        if address.is_shared_directory:
            capabilities.append(NO_DEFAULT_CONSUMER_TIMEOUT)
    return {
        "product": "MiniBroker client",
        "version": __version__,
        "platform": f"Python {platform.python_version()}",
        "capabilities": dict.fromkeys(capabilities, True),
        **({"connection_name": name} if name else {}),
        **address.options.get("client_properties", {}),
    }


def sasl_response(address: Address) -> tuple[str, bytes]:
    """Return the SASL mechanism and response. Raises `ValueError` for an unknown `login_method`."""
    method = address.options.get("login_method", "PLAIN")
    user = "guest" if address.userid is None else address.userid
    password = "guest" if address.password is None else address.password
    if method == "PLAIN":
        return method, b"\0" + user.encode() + b"\0" + password.encode()
    if method == "AMQPLAIN":
        return method, encode_table({"LOGIN": user, "PASSWORD": password})[4:]
    if method == "EXTERNAL":
        return method, b""
    raise ValueError(f"unknown login_method {method!r}: use PLAIN, AMQPLAIN or EXTERNAL")


def check_offered(mechanism: str, offered: Sequence[str]) -> None:
    """Raise `AccessRefused` unless the broker offers the SASL mechanism."""
    if mechanism not in offered:
        raise AccessRefused(
            f"the broker does not support login method {mechanism}; it offers {', '.join(offered)}"
        )
