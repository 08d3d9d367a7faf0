"""What the client asks of a transport: values in, values out.

A transport connects (`Transport.connect`), a connection opens channels and waits for events
(`Connection.drain`). A channel has by name what is done for each message; all else is one method,
`call`, that takes AMQP's records of `minibroker.wire.amqp.spec`. Nothing here refers back to the
client: what has to reach it is passed down as a callback, to `consume` or in a `Listener`. No
method is optional; a transport that cannot do one raises `NotImplementedByBroker` and says so in
its `Capabilities`.

Times are seconds (float), sizes bytes. Unless a transport says otherwise, its connections and
channels belong to one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib import import_module
from typing import Any, NamedTuple, Protocol, TypeAlias

from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import QueueDeclareOk as Declared
from minibroker.wire.properties import Properties as PropertyValues

__all__ = [
    "Address",
    "Arguments",
    "Capabilities",
    "Carried",
    "Connection",
    "Declared",
    "Delivery",
    "EmbeddedBroker",
    "Fetched",
    "Listener",
    "PropertyValues",
    "Returned",
    "Subscription",
    "Transport",
    "TransportChannel",
    "answer_to",
    "name_of",
]


Arguments: TypeAlias = "Mapping[str, Any] | None"
"""An AMQP field table: the `arguments` of a declaration, a binding or a consumer."""


class Carried(Protocol):
    """What was published: shared by all who receive it, never changed."""

    @property
    def exchange(self) -> str:
        """Where it was published."""
        ...

    @property
    def routing_key(self) -> str:
        """With which key."""
        ...

    @property
    def properties(self) -> PropertyValues:
        """Its properties."""
        ...

    @property
    def body(self) -> bytes:
        """As it travelled: maybe compressed."""
        ...


class Subscription(Protocol):
    """The consumer that a delivery came to."""

    @property
    def tag(self) -> str:
        """The consumer tag."""
        ...


class Delivery(Protocol):
    """A message handed out on a channel, to be settled by its `tag`.

    `consumer` is None for one fetched with `get`. In this shape a transport in the same process can
    hand out its own record, and the client builds nothing per message but its `Message`.
    """

    @property
    def tag(self) -> int:
        """What it is settled by on its channel."""
        ...

    @property
    def redelivered(self) -> bool:
        """Whether it was handed out before."""
        ...

    @property
    def message(self) -> Carried:
        """What was published."""
        ...

    @property
    def consumer(self) -> Subscription | None:
        """Whose it is, None for `get`."""
        ...


class Fetched(NamedTuple):
    """The answer to `get`: a delivery, and how many ready messages were left."""

    delivery: Delivery
    message_count: int


class Returned(NamedTuple):
    """A mandatory message that no queue took (`basic.return`)."""

    message: Carried
    reply_code: int
    reply_text: str


@dataclass(frozen=True, slots=True)
class Listener:
    """Where a channel reports what nobody asked for, in the thread that drains."""

    returned: Callable[[Returned], None] = lambda _: None
    """A mandatory message came back."""
    cancelled: Callable[[str], None] = lambda _: None
    """The broker cancelled this consumer tag: its queue is gone."""
    at_once: bool = False
    """Whether `returned` may be called by any thread that reads, before the answer to the publish
    is known."""
    closed: Callable[[Exception], bool] | None = None
    """The broker closed the channel, for this reason. Returns whether somebody was told; without
    that `drain` raises it, unless a call did. Sockets report it; elsewhere a call raises it."""
    ended: Callable[[], None] = lambda: None
    """An error has closed the channel, and its connection is there. Any thread that reads may call
    this, before the error is raised; nothing is to be called in it."""


@dataclass(frozen=True, slots=True)
class Address:
    """Where to connect, parsed. The transport reads what concerns it and ignores the rest."""

    transport: str
    hostname: str | None = None
    port: int | None = None
    userid: str | None = None
    password: str | None = field(default=None, repr=False)
    virtual_host: str = "/"
    ssl: bool | Mapping[str, Any] = field(default=False, repr=False)
    connect_timeout: float | None = 5
    heartbeat: float | None = None
    """Seconds; 0 for none, None for what the broker proposes."""
    query: str = ""
    """What follows the `?` of the URL and is for the transport alone, encoded as it is there."""
    options: Mapping[str, Any] = field(default_factory=dict)
    """The `transport_options` of the client's connection."""
    broker: EmbeddedBroker | None = None
    """The broker itself, for a connection that was given one instead of a URL."""


@dataclass(frozen=True, slots=True)
class Capabilities:
    """What a transport can do natively or emulates faithfully; what is False it refuses loudly.

    The contract suite reads it to choose between "must work" and "must refuse".
    """

    exchange_types: frozenset[str]
    confirms: bool = False
    """`confirm_select`: a publish is answered by ack or nack."""
    transactions: bool = False
    returns: bool = False
    """`mandatory` messages come back."""
    exchange_bindings: bool = False
    heartbeats: bool = False
    asynchronous: bool = False
    """Its connection has a file descriptor for an event loop."""
    prefetch: bool = False
    priority: bool = False
    message_ttl: bool = False
    delay: bool = False
    dead_letter: bool = False
    delivery_count: bool = False
    fan_out: bool = False
    fenced_ack: bool = False
    """An ack that comes too late is told so, and does not settle another's delivery."""
    lease: bool = False
    """A delivery comes back by itself after a time, not only when its channel closes."""
    wake_up: bool = False
    """`drain` sleeps until something comes; without it, it polls."""
    length_limit: bool = False
    """`x-max-length` and `x-overflow`."""
    virtual_hosts: bool = False
    """It knows which virtual hosts there are; without it, any name is a place of its own."""


OF_RABBITMQ = Capabilities(
    exchange_types=frozenset({"direct", "fanout", "topic", "headers"}),
    confirms=True,
    transactions=True,
    returns=True,
    exchange_bindings=True,
    heartbeats=True,
    asynchronous=True,
    prefetch=True,
    priority=True,
    message_ttl=True,
    dead_letter=True,
    delivery_count=True,
    fan_out=True,
    fenced_ack=True,
    wake_up=True,
    length_limit=True,
    virtual_hosts=True,
)
"""What a RabbitMQ without plugins can do."""
OF_MINIBROKER = replace(
    OF_RABBITMQ,
    exchange_types=OF_RABBITMQ.exchange_types | {"x-consistent-hash", "x-delayed-message"},
    delay=True,
)
"""What a MiniBroker on a socket can do."""


class TransportChannel(Protocol):
    """One channel. A method that fails raises an error of `minibroker_client.exceptions`.

    As in AMQP, a soft error has closed the channel and a hard one the connection by the time it is
    raised; what is called on them after that raises `RecoverableConnectionError`.
    """

    @property
    def channel_id(self) -> int:
        """Its number on its connection, from 1."""
        ...

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        ...

    @property
    def lost(self) -> bool:
        """Whether it was open when its connection ended."""
        ...

    @property
    def unconfirmed(self) -> int:
        """How many publishes in confirm mode have no answer yet, as far as was read."""
        ...

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag that it has handed out."""
        ...

    def go_on_from(self, lost: TransportChannel) -> None:
        """Stand for a channel whose connection was lost: called before anything else.

        Delivery tags go on from its highest one; settling one of its deliveries raises `LeaseLost`.
        """

    def call(self, method: spec.MethodRecord) -> Any:
        """Do what a record of AMQP's asks for, and return the record of its answer.

        `channel.call(QueueDeclare("jobs", durable=True))` gives a `QueueDeclareOk`. These come:
        `QueueDeclare`, `QueueBind`, `QueueUnbind`, `QueuePurge`, `QueueDelete`, `ExchangeDeclare`,
        `ExchangeBind`, `ExchangeUnbind`, `ExchangeDelete`, `BasicQos`, `BasicRecover`,
        `ConfirmSelect`, `TxSelect`, `TxCommit` and `TxRollback`, with `nowait` False.
        """
        ...

    def properties(self, values: Mapping[str, Any]) -> PropertyValues:
        """The transport's own record of properties, made once and published many times.

        An unknown name raises `TypeError`.
        """
        ...

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Any,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish, and return the sequence number in confirm mode (else 0).

        `properties` comes from this channel's `properties`. `timeout` bounds the wait while the
        broker takes no messages (None: as the broker is configured); `PublisherBlocked` after that.
        """
        ...

    def confirmed(self, number: int, timeout: float | None = None) -> bool:
        """Wait for the confirm of a publish: True for an ack, False for a nack.

        `TimeoutError` when it does not come in time. Deliveries that arrive meanwhile are kept for
        `drain`; a message that comes back is reported to the listener before this returns.
        """
        ...

    def answer(self, number: int) -> bool | None:
        """Whether a publish was acked (True) or refused; None while that is not known.

        Reads nothing. What is answered is forgotten.
        """
        ...

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until no more than so many publishes have no answer, see `answer`.

        `TimeoutError` when the answers do not come in time.
        """

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> list[int]:
        """Wait until no more than so many publishes have no answer; the numbers that were refused.

        Those are told once. `TimeoutError` when the answers do not come in time.
        """
        ...

    def consume(
        self,
        queue: str,
        callback: Callable[[Any], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> str:
        """Start a consumer; `drain` calls `callback` with each `Delivery`. Returns the tag."""
        ...

    def cancel(self, tag: str) -> Sequence[Delivery]:
        """Stop a consumer; an unknown tag is ignored. Its callback is not called any more.

        Returns what had come for it and was not given to the callback, in order. That belongs to
        the caller from now on: unacked, unless the consumer had `no_ack`, and then the broker has
        forgotten it. What the callback got stays as it is, unacked until it is settled. On a closed
        channel nothing is raised: there only what came without acks is left.
        """
        ...

    def give_back(self, tags: Sequence[int]) -> None:
        """Put deliveries that no application has seen back into their queues, in this order.

        When it returns, whoever asks the broker for a message finds them. In transaction mode that
        may take until the transaction ends; what is undone there is given back all the same. Where
        there is a choice they count as little as possible as delivered. Tags of a lost connection,
        and all of them on a closed channel, went back by themselves: nothing is done or raised.
        """

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """Fetch the first ready message of a queue, None when there is none."""
        ...

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Settle a delivery; with `multiple` all up to it, and all there are for tag 0."""

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Refuse a delivery, or all up to it: requeued, or else dead-lettered or discarded."""

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Refuse one delivery: requeued, or else dead-lettered or discarded."""

    def close(self) -> None:
        """Close it; its unacked deliveries go back. Closing twice does nothing."""


def name_of(method: spec.MethodRecord) -> str:
    """What the specification calls a method, such as "queue.declare"."""
    return spec.method_name(*spec.LAYOUTS[type(method)][:2])


def answer_to(method: spec.MethodRecord, done: Any = None) -> spec.MethodRecord:
    """The record that answers a method, of what doing it gave: nothing, a field, or all of them."""
    record: Callable[..., spec.MethodRecord] = getattr(spec, f"{type(method).__name__}Ok")
    if done is None:
        return record()
    return record(*done) if isinstance(done, tuple) else record(done)


class Connection(Protocol):
    """One connection of a transport."""

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        ...

    def channel(self, listener: Listener) -> TransportChannel:
        """Open a channel."""
        ...

    def drain(self, timeout: float | None = None) -> None:
        """Wait for one event and deal with it: call the callback of its consumer or listener.

        `timeout` None waits for ever, 0 only looks; `TimeoutError` when nothing came. What closed
        the channel or the connection from the other side is raised.
        """

    def heartbeat_check(self) -> None:
        """Send a heartbeat if one is due and raise `ConnectionLost` if the peer's are missing."""

    def close(self) -> None:
        """Close it and its channels. Closing twice does nothing."""


class Transport(Protocol):
    """One kind of connection: what a module named in the registry offers as `transport`."""

    @property
    def capabilities(self) -> Capabilities:
        """What it can do."""
        ...

    @property
    def default_port(self) -> int | None:
        """The port when the URL has none; None for a transport without ports."""
        ...

    def connect(self, address: Address) -> Connection:
        """Connect, or raise why not."""
        ...


class EmbeddedBroker(Protocol):
    """A broker in this process, as an application holds it: `minibroker.Broker` is one."""

    def connect(self, vhost: str = "/", user: str = "guest") -> Any:
        """Open a connection within the process."""
        ...


_KOMBUS = {
    "Implements": "transport.kombu",
    "Message": "message",
    "to_rabbitmq_queue_arguments": "queue_arguments",
}
"""What Kombu has here, and where it is: above this module, and so imported when it is asked for."""


def __getattr__(name: str) -> Any:
    if name not in _KOMBUS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"minibroker_client.{_KOMBUS[name]}"), name)
