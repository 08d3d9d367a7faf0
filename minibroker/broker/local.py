"""The public import path of the connection that `Broker.connect` returns."""

from ..core.local import LocalConnection

__all__ = ["LocalConnection"]
