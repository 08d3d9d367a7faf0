"""The server side of the native protocol (AMQP semantics in msgpack frames), without I/O."""

from __future__ import annotations

from .native_connection import NativeConnection

__all__ = ["NativeConnection"]
