"""The public import path of the class of `Broker.contents`."""

from ..core.contents import Contents

__all__ = ["Contents"]
