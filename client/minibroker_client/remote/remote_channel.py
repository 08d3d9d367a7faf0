"""The client's transport channel and connection for another system.

They are those of `memory://` on a model with remote queues, and add when to send what was published
and settled, and what no system can do.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from minibroker.errors import MiniBrokerError
from minibroker.model.channel import Channel
from minibroker.model.message import Message
from minibroker.model.queues import Entry
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker.wire.properties import PSEUDO_QUEUE, Properties

from .. import exceptions
from ..transport.base import Address, Arguments, Fetched, Listener, TransportChannel, name_of
from ..transport.memory import MemoryChannel, MemoryConnection, translated
from .driver import Features
from .levels import HIGHEST, levels_of
from .remote_connection import AwaitedPublish, RemoteConnection
from .remote_queue import RemoteEntry
from .remote_vhost import OtherConnection

TOPOLOGY = (
    spec.ExchangeDeclare, spec.ExchangeDelete, spec.ExchangeBind, spec.ExchangeUnbind,
    spec.QueueDeclare, spec.QueueDelete, spec.QueueBind, spec.QueueUnbind, spec.QueuePurge,
)  # fmt: skip
"""The methods that are about what other clients may have declared."""
REFUSED = {
    "x-max-length": "a limit on a queue's length",
    "x-max-length-bytes": "a limit on a queue's length",
    "x-overflow": "a limit on a queue's length",
    "x-single-active-consumer": "a single active consumer",
    "x-expires": "a queue that expires",
}
"""Arguments that would need one place that sees all that happens in a queue."""


class NoJournal:
    """Stands in for a channel's journal and committer, so that the model sends no confirms."""

    def __init__(self) -> None:
        self.confirms: dict[Any, int] = {}
        self.committer = self

    def has_work(self) -> None:
        """Nothing to do: the connection confirms what the system has taken."""


class RemoteChannel(MemoryChannel):
    """A `TransportChannel` of a connection to a system. Thread-safe as that is."""

    connection: RemoteLink

    def __init__(self, connection: RemoteLink, inner: Channel, listener: Listener) -> None:
        super().__init__(connection, inner, listener)
        self.remote: RemoteConnection = connection.remote
        features = self.remote.driver.features
        inner.max_message_size = min(inner.max_message_size, features.max_message_size)
        self._batch = features.batch
        self._facts_age = features.refresh > 0
        journal: Any = NoJournal()
        inner.journal = self._journal = journal

    def go_on_from(self, lost: TransportChannel) -> None:
        """See `TransportChannel`; what the lost one had leased is given back at once."""
        super().go_on_from(lost)
        if isinstance(lost, RemoteChannel) and lost.remote.driver is not self.remote.driver:
            self.attempt("channel.open", self.remote.take_over, lost.remote)

    def call(self, method: spec.MethodRecord) -> Any:
        """See `TransportChannel`. `NotSupported` for what the system cannot do."""
        if isinstance(method, TOPOLOGY):
            self.read_declarations(name_of(method))
        if isinstance(method, spec.QueueDeclare) and not method.passive:
            features, queues = self.remote.driver.features, self.remote.vhost.queues
            self._refuse(check_queue(method, features) or check_levels(method, queues, features))
        elif isinstance(method, spec.TxSelect):  # no system can do it honestly
            self._refuse("transactions are not supported here: use confirms")
        answer = super().call(method)
        if isinstance(method, spec.BasicRecover):
            self.flush("basic.recover")
        return answer

    def _read_if_unknown(self, method: str, queue: str) -> None:
        """Read what others declared, if a queue is not known here or was another client's."""
        found = self.inner.vhost.queues.get(queue)
        if found is None or isinstance(found.owner, OtherConnection):
            self.read_declarations(method)

    def _refuse(self, why: str | None) -> None:
        """Refuse what the system cannot do, if there is a reason, and close the channel for it."""
        if why is not None and not self.inner.closed:
            self.close()
            self.listener.ended()
            raise exceptions.NotSupported(why)

    def read_declarations(self, method: str) -> None:
        """Read what others declared."""
        if not self.inner.closed:
            self.attempt(method, self.remote.refresh, True)

    def flush(self, method: str) -> None:
        """Send what was published and settled; `method` is the name for errors."""
        if method != "basic.cancel":
            self.remote.return_together(False)
        self.attempt(method, self.remote.flush)

    # -- publishing

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """basic.publish: at once; in confirm mode together with what follows soon."""
        remote = self.remote
        try:
            with remote.vhost.guard:
                self._read_if_unroutable(exchange, routing_key, body, properties)
                first = len(remote.going)
                try:
                    number = super().publish(
                        exchange, routing_key, body, properties, mandatory, timeout
                    )
                except BaseException:  # into all its queues, or into none
                    del remote.going[first:]
                    raise
                self._send(number, first)  # under the lock: nobody else is told what was refused
                return number
        except MiniBrokerError as error:  # the lock refuses a forked child
            raise self.connection.failed(error, "basic.publish", self.inner) from error

    def _read_if_unroutable(
        self, exchange: str, key: str, body: bytes, properties: Properties
    ) -> None:
        """Read what others declared, if that is overdue or the message would go nowhere."""
        if self._facts_age:
            self.attempt("basic.publish", self.remote.refresh)
        found = self.inner.exchanges.get(exchange)
        if found is not None and found.memo.get(key):
            return
        if not self.remote.routes(Message(exchange, key, properties, body)):
            self.read_declarations("basic.publish")

    def _send(self, number: int, first: int) -> None:
        """Send what a publish became from `first` on, unless it may wait for those that follow."""
        remote = self.remote
        end = len(remote.going)
        if end > first:
            self._journal.confirms.clear()
            remote.awaited.append(AwaitedPublish(self.inner, number, first, end))
            more = remote.is_busy if remote.more_follows is None else remote.more_follows
            if number and end < self._batch and more:
                if not first:
                    remote.renewer.send_soon()
                return
        self.flush("basic.publish")

    def confirmed(self, number: int, timeout: float | None = None) -> bool:
        """Wait for the confirm of a publish; see `TransportChannel`."""
        if self.confirms.waits(number):
            self.flush("basic.publish")
        return super().confirmed(number, timeout)

    def answer(self, number: int) -> bool | None:
        """Whether a publish was acked; what was not sent yet is sent first."""
        if self.confirms.waits(number):
            self.flush("basic.publish")
            self.connection.reader.deal_with_events()
        return super().answer(number)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until no more publishes than that are unconfirmed; see `TransportChannel`."""
        if len(self.confirms) > outstanding:
            self.flush("basic.publish")
        super().wait_for_answers(outstanding, timeout)

    # -- consuming

    def consume(
        self,
        queue: str,
        callback: Callable[[Entry], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> str:
        """basic.consume."""
        self._refuse(check_consumer(queue, exclusive))
        self._read_if_unknown("basic.consume", queue)
        return super().consume(
            queue, callback, tag=tag, no_ack=no_ack, exclusive=exclusive, arguments=arguments
        )

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """basic.get."""
        self._read_if_unknown("basic.get", queue)
        found = self.inner.vhost.queues.get(queue)
        if found is not None and found.settings.dead_letter_exchange is not None:
            self.attempt("basic.get", self.remote.refresh)  # as a consumer does
        got = super().get(queue, no_ack)
        self.flush("basic.get")  # what was expired, is settled with that, or came besides
        return got

    def cancel(self, tag: str) -> list[Entry]:
        """basic.cancel: what was leased for the consumer and is not on its way to it goes back.

        While anything is unacked, `give_back` is to follow: some systems keep the order of returns.
        """
        remote = self.remote
        if remote.vhost.broker.elsewhere:
            return []
        remote.return_together(True)
        try:
            came = super().cancel(tag)
            remote.interrupt()
            remote.wait_for_fetches()
        finally:
            remote.return_together(bool(self.inner.unacked))
        self.flush("basic.cancel")
        return came

    def give_back(self, tags: Sequence[int]) -> None:
        """basic.nack of all of them at once."""
        if not self.remote.closed:
            super().give_back(tags)
            self.flush("basic.nack")

    def ack(self, tag: int, multiple: bool = False) -> None:
        """basic.ack: at once, but with the option `ack_window` sent together with others.

        `LeaseLost` when somebody else has the message by now.
        """
        lost = self._mark_ended(tag, multiple)
        super().ack(tag, multiple)
        remote = self.remote
        if not remote.more_follows:
            if not remote.held or len(remote.settled) >= self.connection.ack_window:
                self.flush("basic.ack")
            elif len(remote.settled) == 1:
                remote.renewer.send_soon()
            remote.has_settled()
        if lost is not None or remote.losses:
            self._raise_if_lost(lost)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """basic.nack: at once. `LeaseLost` when somebody else has the message by now."""
        if not requeue and not self.attempt("basic.nack", self._letters_arrive, tag, multiple):
            self.read_declarations("basic.nack")
        lost = self._mark_ended(tag, multiple)
        super().nack(tag, multiple, requeue)
        self.flush("basic.nack")
        self.remote.has_settled()
        self._raise_if_lost(lost)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """basic.reject: at once. `LeaseLost` when somebody else has the message by now."""
        if not requeue and not self.attempt("basic.reject", self._letters_arrive, tag, False):
            self.read_declarations("basic.reject")
        lost = self._mark_ended(tag, False)
        super().reject(tag, requeue)
        self.flush("basic.reject")
        self.remote.has_settled()
        self._raise_if_lost(lost)

    def _letters_arrive(self, tag: int, multiple: bool) -> bool:
        """Whether a queue is known here for each dead letter that these would become."""
        unacked = self.inner.unacked
        with self.remote.lock:
            for each in [at for at in unacked if not tag or at <= tag] if multiple else [tag]:
                entry = unacked.get(each)
                if (
                    entry is not None
                    and (to := entry.queue.settings).dead_letter_exchange is not None
                ):
                    key, message = to.dead_letter_routing_key, entry.message
                    key = message.routing_key if key is None else key
                    letter = Message(to.dead_letter_exchange, key, message.properties, b"")
                    if not self.remote.routes(letter):
                        return False
        return True

    def _mark_ended(self, tag: int, multiple: bool) -> int | None:
        """Mark the deliveries that are meant and whose lease has ended; the first one's tag."""
        if multiple:
            tags = [each for each in self.inner.unacked if not tag or each <= tag]
            return min([each for each in tags if self._mark_ended(each, False)], default=None)
        entry = self.inner.unacked.get(tag)
        if isinstance(entry, RemoteEntry) and (entry.lost or entry.deadline < time.monotonic()):
            entry.lost = True
            return tag
        return None

    def _raise_if_lost(self, lost: int | None) -> None:
        if lost is not None:
            raise exceptions.LeaseLost.expired(lost)
        if self.remote.losses:
            count = self.remote.take_losses()
            text = f"{count} deliveries were acked after their leases had ended: they come again"
            raise exceptions.LeaseLost(text)

    def close(self) -> None:
        """channel.close: what is unacked goes back at once."""
        consumed = bool(self.inner.consumers)
        super().close()
        if not self.remote.closed:
            if consumed:
                self.remote.interrupt()
            self.flush("channel.close")


class RemoteLink(MemoryConnection):
    """A `Connection`. One thread at a time drains it; publishing is thread-safe."""

    def __init__(self, remote: RemoteConnection, address: Address) -> None:
        inner: Any = remote  # not a LocalConnection, but what is used of one
        super().__init__(inner, address, None)
        self.remote = remote
        self.ack_window = int(address.options.get("ack_window") or 0)
        """How many acks may lie here for a moment, to be sent together."""

    def channel(self, listener: Listener) -> RemoteChannel:
        """channel.open."""
        try:
            inner = self.inner.channel()
        except MiniBrokerError as error:
            raise self.failed(error, "channel.open") from error
        channel = self._channels[inner] = RemoteChannel(self, inner, listener)
        return channel

    @property
    def consumes(self) -> bool:
        """Whether there is any consumer."""
        return self.remote.consumes

    def fetch(self, wait: float) -> None:
        """Lease what consumers have credit for; it lies in the outbox then, for `dispatch_one`."""
        try:
            self.remote.flush()
            self.remote.fetch(wait)
        except MiniBrokerError as error:
            raise self.failed(error, "") from error

    def failed(
        self, error: MiniBrokerError, method: str, channel: Channel | None = None
    ) -> Exception:
        """The client's exception; it says why the connection ended by itself."""
        if self.remote.error is not None and self.remote.closed:
            return translated(self.remote.error, method)
        return super().failed(error, method, channel)


def check_queue(method: QueueDeclare, features: Features) -> str | None:
    """Why a queue cannot be declared."""
    name, arguments = method.queue, method.arguments
    for argument, what in REFUSED.items():
        if argument in arguments:
            return f"queue {name!r}: {argument} is not supported here: no place could keep {what}"
    if arguments.get("x-queue-type") == "stream":
        return f"queue {name!r}: streams are not supported here, use a classic queue"
    highest = arguments.get("x-max-priority")
    most = features.highest_priority if features.priority else HIGHEST
    if isinstance(highest, int) and highest > most:
        return f"queue {name!r}: x-max-priority {highest} is not supported here, only up to {most}"
    if "x-delivery-limit" in arguments and not features.delivery_count:
        return f"queue {name!r}: x-delivery-limit is not supported here: deliveries are not counted"
    if method.auto_delete and not method.exclusive:
        return (
            f"queue {name!r}: auto_delete is not supported here unless the queue is exclusive, as "
            "nobody sees the last consumer of all connections go"
        )
    return None


def check_levels(method: QueueDeclare, queues: Mapping[str, Any], features: Features) -> str | None:
    """Why a new queue cannot be declared beside these: it would share messages with one."""
    name: object = method.queue
    if not isinstance(name, str) or name in queues:  # the model refuses what is no text
        return None
    base = name.rpartition(".")[0]
    shared = [(name, base)] if base in queues and name in queues[base].levels else []
    shared += [(at, name) for at in levels_of(name, method.arguments, features) if at in queues]
    if not shared:
        return None
    text = "queue {!r} is not supported here: {!r} is a queue and a priority level of {!r}"
    return text.format(name, *shared[0])


def check_consumer(queue: str, exclusive: bool) -> str | None:
    """Why a consumer cannot be started."""
    if queue == PSEUDO_QUEUE:
        return "basic.consume: direct reply-to is not supported here, declare an exclusive queue"
    if exclusive:
        return (
            "basic.consume: an exclusive consumer is not supported here, declare the queue "
            "exclusive"
        )
    return None
