"""The hooks through which consumers, workers and job clients report to `minibroker_client.tracing`.

A hook's caller first tests `trace_hooks.tracer`, so a program without tracing makes no extra call.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ..settings.parameters import Parameters

type CurrentUrl = Callable[[], Parameters | None]
"""A function that returns a client's URL, which a failover can change during an operation.

`None` stands for a MiniBroker without an address, such as a data directory.
"""
type Receiver = Callable[[Any], None]
"""The function that a transport calls with each delivery."""


class Tracer(Protocol):
    """The receiver of the hooks."""

    def publishing(
        self,
        url: CurrentUrl,
        queue: str,
        properties: Sequence[Mapping[str, Any]],
        headers: Mapping[str, Any] | None,
    ) -> AbstractContextManager[dict[str, Any]]:
        """Trace the publish of jobs, given each one's properties. Every send path must use this.

        The context yields the headers to send instead of `headers`.
        """
        ...

    def processing(self, message: Any, queue: str) -> AbstractContextManager[object]:
        """Trace a job, from the start of its handler to its ack."""
        ...

    def on_failure(self, error: BaseException) -> None:
        """Record that the current job has failed."""

    def on_received(self, message: Any, queue: str = "") -> None:
        """Record that the application has read a prefetched message."""

    def trace_receiver(self, receive: Receiver, channel: Any) -> Receiver:
        """Wrap the function that passes a blocking consumer's deliveries to its callbacks."""
        ...

    def trace_callback(self, callback: Callable[[Any], object]) -> Callable[[Any], object]:
        """Wrap an asyncio consumer's callback, which may return an awaitable."""
        ...


tracer: Tracer | None = None
"""The process's tracer, or `None` while tracing is off."""
