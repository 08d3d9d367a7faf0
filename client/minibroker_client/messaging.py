"""`Producer` and `Consumer`, re-exported under Kombu's module name."""

from __future__ import annotations

from .consumer import Consumer
from .entity import Exchange, Queue
from .producer import DEFAULT_BATCH_SIZE, Producer

__all__ = ["DEFAULT_BATCH_SIZE", "Consumer", "Exchange", "Producer", "Queue"]
