"""The requests that workers and job clients make on a connection, whichever kind it is."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from minibroker.wire.amqp import spec

from ...exceptions import AccessRefused
from ...settings.parameters import Parameters
from ...transport.base import Arguments, Declared
from ...transport.declaration_scope import declaring
from ...transport.property_records import to_field_table
from ..messages.publishing import Headers, TrackedMessage

MAX_POOLED_CHANNELS = 32


class Channels(ABC):
    """A connection's confirm channels. A channel error of one request cannot fail another."""

    urls: Sequence[Parameters]
    """The URLs in failover order, starting with the connected one."""

    @abstractmethod
    async def call(self, method: spec.MethodRecord) -> Any:
        """Execute a method, and return its reply."""

    @abstractmethod
    async def run_in_process(self, function: Callable[[bool], Any]) -> Any:
        """Call a function of an in-process broker, and return its result.

        The function's argument says whether it may block. If not, it returns `None` instead.
        """

    @abstractmethod
    async def send_batch(
        self,
        routing_key: str,
        messages: Sequence[TrackedMessage],
        exchange: str = "",
        headers: Headers = None,
        mandatory: bool = True,
    ) -> None:
        """Publish the unconfirmed messages in order, with additional headers."""

    async def declare(self, queue: str, arguments: Arguments = None, **flags: Any) -> Declared:
        """Declare a queue."""
        method = spec.QueueDeclare(queue, arguments=to_field_table(arguments), **flags)
        declared: Declared = await self.call(method)
        return declared

    async def declare_exchange(
        self, name: str, kind: str, arguments: Arguments = None, **flags: Any
    ) -> None:
        """Declare an exchange."""
        table = to_field_table(arguments)
        await self.call(spec.ExchangeDeclare(name, kind, arguments=table, **flags))

    async def bind(self, *bindings: spec.QueueBind) -> None:
        """Bind queues to exchanges, in order."""
        with declaring():
            for each in bindings:
                await self.call(each)

    async def raise_if_missing(self, queue: str) -> None:
        """Raise `NotFound` if a queue does not exist."""
        with suppress(AccessRefused):  # the user may only publish
            await self.declare(queue, passive=True)
