"""The public import path of `Broker.contents` and its results."""

from ..core.contents import Contents, Moved, Peek, PeekedMessage

__all__ = ["Contents", "Moved", "Peek", "PeekedMessage"]
