"""A stand-in transport channel for a buffering connection while the broker is unreachable.

Declarations and consumers are accepted and applied once the client connects, as after any
reconnect. Operations that need a reply from the broker raise `RecoverableConnectionError`.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping
from typing import Any, cast

from minibroker.wire.amqp import spec
from minibroker.wire.properties import Properties

from ...exceptions import LeaseLost, RecoverableConnectionError
from ...transport.base import Listener, TransportChannel, answer_to, name_of
from ...transport.property_records import checked_record

_LATER = frozenset({
    spec.BasicQos, spec.ConfirmSelect, spec.ExchangeBind, spec.ExchangeDeclare, spec.ExchangeUnbind,
    spec.QueueBind, spec.QueueDeclare, spec.QueueUnbind, spec.TxSelect,
})  # fmt: skip
"""What takes effect with the connection."""


class OfflineChannel:
    """A `TransportChannel` without a broker."""

    closed = False
    lost = True
    channel_id = 0
    unconfirmed = 0
    highest_tag = 0

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Take over from a lost channel."""
        self.highest_tag = lost.highest_tag

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """A record that any transport takes."""
        return checked_record(values)

    def call(self, method: spec.MethodRecord) -> spec.MethodRecord:
        """Taken for later, unless the answer matters."""
        record: Any = method
        if type(method) not in _LATER or getattr(record, "passive", False):
            raise _away(name_of(method), record[0] if record else "")
        if isinstance(method, spec.QueueDeclare):
            if not method.queue:
                raise _away("queue.declare", "")
            return spec.QueueDeclareOk(method.queue)
        return answer_to(method)

    def requeue_unseen(self, tags: object) -> None:
        """They went back with the connection."""

    def cancel(self, _: str) -> tuple[()]:
        """Taken for later; nothing came."""
        return ()

    def consume(
        self, queue: str, callback: Callable[[Any], None], *, tag: str = "", **_: Any
    ) -> str:
        """Taken for later. Without a tag it gets one from here."""
        return tag or f"ctag-{uuid.uuid4().hex}"

    def _refused(self, tag: Any = 0, *_: Any, **__: Any) -> None:
        if type(tag) is int and 0 < tag <= self.highest_tag:
            raise LeaseLost.of(tag)
        raise _away("the operation", "")

    ack = nack = reject = get = publish = confirmed = _refused

    def answer(self, number: int) -> bool | None:
        """Nothing was published here."""
        return None

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> list[int]:
        """Nothing was published here."""
        return []

    def close(self) -> None:
        """Nothing to close."""


class OfflineConnection:
    """A stand-in for a transport connection, which only opens offline channels."""

    def channel(self, listener: Listener) -> TransportChannel:
        """Open an offline channel."""
        return cast("TransportChannel", OfflineChannel())


OFFLINE = OfflineConnection()


def _away(what: str, name: str) -> RecoverableConnectionError:
    return RecoverableConnectionError(
        f"{what} {name!r} requires a connection, but the broker is unreachable"
    )
