"""A stand-in transport channel for a buffering connection while the broker is unreachable.

Declarations and consumers are accepted and applied once the client connects, as after any
reconnect. Operations that need a reply from the broker raise `RecoverableConnectionError`.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from minibroker.wire.amqp import spec
from minibroker.wire.properties import Properties

from ..exceptions import LeaseLost, RecoverableConnectionError
from ..transport.base import ClientChannel, Listener, TransportChannel, answer_to, name_of
from ..transport.property_records import checked_record
from ..transport.publishes import PublishTracker

_DEFERRED = frozenset({
    spec.BasicQos, spec.ConfirmSelect, spec.ExchangeBind, spec.ExchangeDeclare, spec.QueueBind,
    spec.QueueDeclare, spec.TxSelect,
})  # fmt: skip
"""The methods that are accepted offline, and take effect once the client connects."""


class OfflineChannel:
    """A `TransportChannel` without a broker."""

    closed = False
    lost = True
    channel_id = 0
    unconfirmed = 0
    highest_tag = 0
    directory_id = ""
    socket_channel = local_channel = None

    def __init__(self) -> None:
        self.publish_tracker = PublishTracker()

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Continue the delivery tags of a lost channel."""
        self.highest_tag = lost.highest_tag

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """Build a properties record that every transport accepts."""
        return checked_record(values)

    def call(self, method: spec.MethodRecord) -> spec.MethodRecord:
        """Accept a method for later, unless it needs a reply from the broker."""
        is_passive = isinstance(method, spec.ExchangeDeclare | spec.QueueDeclare) and method.passive
        if type(method) not in _DEFERRED or is_passive:
            raise _unreachable(name_of(method), next(iter(method), ""))
        if isinstance(method, spec.QueueDeclare):
            if not method.queue:
                raise _unreachable("queue.declare", "")
            return spec.QueueDeclareOk(method.queue)
        return answer_to(method)

    def requeue_unseen(self, tags: object) -> None:
        """Do nothing, because the broker requeued the messages when the connection was lost."""

    def cancel(self, tag: str) -> tuple[()]:
        """Accept the cancellation. There are no prefetched messages."""
        return ()

    def consume(
        self, queue: str, callback: Callable[[Any], None], *, tag: str = "", **_: Any
    ) -> str:
        """Accept a consumer for later, and return its tag, which is generated if it is empty."""
        return tag or f"ctag-{uuid.uuid4().hex}"

    def _settle(self, tag: int = 0, *_: Any, **__: Any) -> NoReturn:
        if 0 < tag <= self.highest_tag:
            raise LeaseLost.of(tag)
        self._require_broker()

    def _require_broker(self, *_: Any, **__: Any) -> NoReturn:
        raise _unreachable("the operation", "")

    ack = nack = reject = _settle
    get = publish = confirmed = _require_broker

    def answer(self, number: int) -> bool | None:
        """Return `None`, because nothing is published on this channel."""
        return None

    def wait_for_answer(self, number: int, timeout: float | None = None) -> None:
        """Return immediately, because nothing is sent."""

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Return immediately, because nothing is published on this channel."""

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> list[int]:
        """Return no nacks, because nothing is published on this channel."""
        return []

    def close(self) -> None:
        """Do nothing."""


class OfflineConnection:
    """A stand-in for a transport connection, which only opens offline channels."""

    def channel(self, listener: Listener) -> ClientChannel:
        """Open an offline channel."""
        return OfflineChannel()


OFFLINE = OfflineConnection()


def _unreachable(operation: str, name: object) -> RecoverableConnectionError:
    return RecoverableConnectionError(
        f"{operation} {name!r} requires a connection, but the broker is unreachable: call "
        "ensure_connection() first"
    )
