"""`minibroker://` and `minibrokers://`: a MiniBroker server, in its own protocol.

It answers on the port that also speaks AMQP.
"""

from __future__ import annotations

from dataclasses import replace

from ..protocol.native_client import NativeConnection
from .amqp import SocketTransport
from .amqp import transport as amqp

capabilities = replace(
    amqp.capabilities,
    exchange_types=amqp.capabilities.exchange_types | {"x-consistent-hash", "x-delayed-message"},
    delay=True,
)
transport = SocketTransport(NativeConnection, "minibrokers", capabilities)
