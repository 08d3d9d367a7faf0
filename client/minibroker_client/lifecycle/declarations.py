"""Declaring queues that may exist with other settings, and finding out those settings.

AMQP has no method that describes a queue. But the broker rejects a declaration that differs, and
its reply text has the current value of one argument.
"""

from __future__ import annotations

from typing import Any, Protocol, Self

from minibroker.common.signals import suppress_errors
from minibroker.wire.amqp.spec import MethodRecord, QueueDeclare

from ..exceptions import AccessRefused, NotFound, NotSupported, PreconditionFailed
from ..transport.base import Declared, Listener
from ..transport.property_records import to_field_table
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO, ChannelSource, resolve
from .reply_texts import current_setting

QUEUE_TYPE, DELIVERY_LIMIT = "x-queue-type", "x-delivery-limit"
DEAD_LETTER_EXCHANGE, SINGLE_ACTIVE = "x-dead-letter-exchange", "x-single-active-consumer"
CLASSIC, QUORUM = {QUEUE_TYPE: "classic"}, {QUEUE_TYPE: "quorum"}
NO_DELIVERY_LIMIT = {DELIVERY_LIMIT: 2**31 - 1}
"""The documented value for "unlimited" is -1, but RabbitMQ 3 then drops each requeued message."""


class Caller(Protocol):
    """A source of channels on which a rejected method harms no other call."""

    async def call(self, method: MethodRecord) -> Any:
        """Execute a method, and return its reply."""


class SideChannel(Caller):
    """A channel for the client's own requests. It is opened on demand, and after each error."""

    def __init__(self, source: ChannelSource) -> None:
        self._source = source
        self._channel: ChannelIO | None = None

    async def call(self, method: MethodRecord) -> Any:
        """Execute a method, and return its reply."""
        if self._channel is None or self._channel.closed:
            self._channel = await resolve(self._source.channel(Listener()))
        return await resolve(self._channel.call(method))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._channel is not None:
            with suppress_errors(*TRANSPORT_ERRORS):
                await resolve(self._channel.close())


def is_durable(durable: bool | None, name: str, is_temporary: bool) -> bool:
    """Apply the default of `durable`: true for a named entity that ends only when it is deleted."""
    return bool(name) and not is_temporary if durable is None else durable


def has_default_type(queue: QueueDeclare) -> bool:
    """Return whether the virtual host decides a queue's type. A temporary queue is classic."""
    is_temporary = queue.exclusive or queue.auto_delete or not queue.durable
    return not is_temporary and QUEUE_TYPE not in queue.arguments


async def ensure_queue(caller: Caller, name: str, arguments: dict[str, Any]) -> Declared | None:
    """Declare a durable queue, or accept an existing one that an operator has configured.

    Returns the broker's reply, or `None` if the queue is not known to have these arguments.
    """
    try:
        declared: Declared = await caller.call(_declaration(name, arguments))
    except (AccessRefused, PreconditionFailed) as error:
        try:
            await caller.call(QueueDeclare(name, passive=True))
        except NotFound:
            raise error from error.__cause__
        return None
    return declared


async def read_settings(caller: Caller, queue: str, guess: dict[str, Any]) -> dict[str, Any] | None:
    """Return the arguments of an existing queue, or `None` if the broker does not reveal them.

    The result also has `durable` and `auto_delete` if they are unusual.
    """
    settings, corrected = dict(guess), set()
    while True:
        try:
            await caller.call(_declaration(queue, settings))
            return settings
        except (AccessRefused, NotSupported, PreconditionFailed) as error:
            found = current_setting(error)
        if found is None or found in corrected:
            return None
        corrected.add(found)
        name, value = found
        if value is None:
            settings.pop(name, None)
        else:
            settings[name] = value


async def describe_queue(
    caller: Caller, queue: str, guess: dict[str, Any], min_length: int = 0
) -> QueueDeclare | None:
    """Return a declaration that matches a queue, and names its type even if that is the default.

    Returns `None` if the queue has fewer than `min_length` messages, or the broker does not tell.
    """
    with suppress_errors(*TRANSPORT_ERRORS):
        # Without this check, the next declaration could create the queue.
        declared: Declared = await caller.call(QueueDeclare(queue, passive=True))
        if declared.message_count >= min_length:
            settings = await read_settings(caller, queue, guess | CLASSIC)
            return None if settings is None else _declaration(queue, CLASSIC | settings)
    return None


def _declaration(queue: str, settings: dict[str, Any]) -> QueueDeclare:
    arguments = dict(settings)
    durable, auto_delete = arguments.pop("durable", True), arguments.pop("auto_delete", False)
    return QueueDeclare(
        queue, durable=durable, auto_delete=auto_delete, arguments=to_field_table(arguments)
    )
