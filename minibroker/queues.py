"""The public import path of the deliveries that an in-process connection returns."""

from .model.queues import Entry

__all__ = ["Entry"]
