"""Publishing, with Kombu's signatures."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Self

from .channel import Channel, maybe_channel
from .common import maybe_declare
from .compression import compress
from .exceptions import NotBoundError, RecoverableConnectionError
from .exchange import PERSISTENT_DELIVERY_MODE, Exchange, maybe_delivery_mode
from .message import Message, copied
from .queue import Queue
from .queue_arguments import milliseconds
from .resilience.retry import RetryPolicy
from .serialization import dumps
from .settings.spelling import spelled
from .transport.property_records import Own, with_own

if TYPE_CHECKING:
    from .connection import Connection

PROPERTIES: tuple[str, ...] = (
    "headers", "delivery_mode", "priority", "correlation_id", "reply_to", "expiration",
    "message_id", "type", "timestamp", "user_id", "app_id",
)  # fmt: skip
"""What `publish` takes of AMQP's properties besides content type and encoding, in this order."""
_DEFAULTS: dict[str, Any] = {
    **dict.fromkeys(PROPERTIES), "priority": 0, "mandatory": False, "content_type": None,
    "content_encoding": None, "serializer": None, "compression": None, "exchange": None,
    "timeout": None,
}  # fmt: skip
"""What `prepare` takes, and what it is when it is not said."""
RAW = "application/data", "binary"
"""Content type and encoding of bytes that no serializer made."""
DEFAULT_BATCH_SIZE = 1000
MOST_LOSSES = 10
"""How often a connection may be lost while something is declared on it."""
KIND = (
    "content_type", "content_encoding", "delivery_mode", "priority", "reply_to", "type", "user_id",
    "app_id",
)  # fmt: skip
"""What most messages of a producer have in common: made into a record and checked once."""
OWN = "headers", "correlation_id", "message_id", "timestamp", "expiration"
"""What one message alone has."""
MEMO_LIMIT = 256
"""Records of properties that a producer keeps; more kinds of messages than that start anew."""


@dataclass(slots=True, eq=False)
class Outgoing:
    """A message that is encoded, for somebody else to send."""

    body: bytes
    properties: dict[str, Any]
    exchange: Exchange | str
    routing_key: str
    mandatory: bool
    timeout: float | None


@dataclass(slots=True, eq=False)
class _Publish:
    """What `publish` was asked for, where something has to be declared or may be tried again."""

    exchange: str
    routing_key: str
    body: bytes
    kind: tuple[Any, ...]
    own: Own | None
    mandatory: bool
    timeout: float | None
    confirm_timeout: float | None
    declare: list[Exchange | Queue]


class Producer:
    """Publishes to an exchange through a channel (of a connection: its default channel).

    Its exchange is declared with the first publish unless `auto_declare` is off; one that is given
    by name is taken to exist. `on_return(exception, exchange, routing_key, message)` is called for
    a mandatory message that no queue took, when the connection drains events, or before `publish`
    returns in confirm mode. One thread at a time; pickling keeps all but the channel.

    Of the arguments of `publish`: with a `content_type` the body goes as it is (`content_encoding`
    "binary" if it is bytes), without one the `serializer` makes it. `declare` lists what has to be
    declared before, once per connection. `expiration` is the message's time to live, `timeout` the
    time to wait until the broker is reached and takes messages, `confirm_timeout` that for a
    confirm; all are seconds. `retry` connects and tries again as `retry_policy` (see
    `Connection.ensure`) says. `delivery_mode` defaults to the exchange's, or persistent.
    `correlation_id` and those after it are AMQP's properties; `reply_to` may be a `Queue`.
    `immediate` raises `NotImplementedError`.

    Besides the transport's errors it raises `EncodeError`, `PublisherBlocked` when nothing was
    published within `timeout`, and in confirm mode `MessageNacked` when the broker refused the
    message, `MessageReturned` when a mandatory one came back and nobody listens to returns, and
    `TimeoutError`; without confirms the last two do not happen, or happen in `drain_events`.
    """

    serializer: str | None = None
    compression: str | None = None
    """The default compression, by name or content type."""
    routing_key: str = ""
    auto_declare: bool = True
    on_return: Callable[[Exception, str, str, Message], object] | None = None
    __connection__: Connection | None = None
    """The connection, if it was made with one instead of a channel."""

    @spelled
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        channel: Channel | Connection | None,
        exchange: Exchange | str | None = None,
        routing_key: str | None = None,
        serializer: str | None = None,
        auto_declare: bool | None = None,
        compression: str | None = None,
        on_return: Callable[[Exception, str, str, Message], object] | None = None,
    ) -> None:
        """What is None is taken from the class; the default exchange, json, no compression."""
        self._channel: Channel | Connection | None = None
        self._open: Channel | None = None
        """The channel once nothing is left to do per message but to publish: the exchange is
        declared. Whatever changes that takes it away again."""
        self._memo: dict[tuple[Any, ...], Any] = {}
        self._policy: tuple[dict[str, Any], RetryPolicy] | None = None
        """The last `retry_policy`, as it was given and checked."""
        self._take_exchange(exchange)
        self.routing_key = routing_key or self.routing_key
        self.serializer = serializer or self.serializer
        self.compression = compression or self.compression
        self.on_return = on_return or self.on_return
        self.auto_declare = self.auto_declare if auto_declare is None else auto_declare
        if channel is not None:
            self.revive(channel)

    def publish(  # noqa: PLR0913 -- Kombu's signature, the properties of AMQP spelled out
        self, body: Any, routing_key: str | None = None, delivery_mode: int | str | None = None,
        mandatory: bool = False, immediate: bool = False, priority: int | None = 0,
        content_type: str | None = None, content_encoding: str | None = None,
        serializer: str | None = None, headers: Mapping[str, Any] | None = None,
        compression: str | None = None, exchange: Exchange | str | None = None,
        retry: bool = False, retry_policy: dict[str, Any] | None = None,
        declare: Iterable[Exchange | Queue] | None = None, expiration: float | None = None,
        timeout: float | None = None, confirm_timeout: float | None = None,
        correlation_id: str | None = None, reply_to: str | Queue | None = None,
        message_id: str | None = None, type: str | None = None,  # noqa: A002 -- AMQP's name
        timestamp: datetime | int | None = None, user_id: str | None = None,
        app_id: str | None = None,
    ) -> None:  # fmt: skip
        """Publish a message. See the class for what the arguments mean and what is raised."""
        key = self.routing_key if routing_key is None else routing_key
        if body.__class__ is not bytes or (not content_type and (serializer or self.serializer)):
            content_type, content_encoding, body = self._encode(
                body, serializer, content_type, content_encoding)  # fmt: skip
        elif not content_type:  # as `_encode` says of bytes: the call is a twentieth of their time
            content_type, content_encoding = RAW
        elif not content_encoding:
            content_encoding = "binary"
        if compression or self.compression:
            body, headers = self._compressed(body, headers, compression)
        name: Any = exchange or self._exchange.name
        if name.__class__ is not str and isinstance(name, Exchange):
            delivery_mode = delivery_mode or name.delivery_mode or PERSISTENT_DELIVERY_MODE
            name = name.name
        kind = (
            content_type, content_encoding, delivery_mode, priority, reply_to, type, user_id, app_id
        )  # fmt: skip
        own = None
        if headers or not (
            correlation_id is None and message_id is None and timestamp is None
            and expiration is None
        ):  # fmt: skip
            lives = None if expiration is None else str(milliseconds(expiration))
            own = headers, correlation_id, message_id, timestamp, lives
        if immediate:
            raise NotImplementedError("immediate=True: RabbitMQ does not have it")
        channel = self._open
        if channel is None or declare or retry or confirm_timeout is not None:
            asked = _Publish(
                name, key, body, kind, own, mandatory, timeout, confirm_timeout, [*(declare or ())]
            )
            self._publish_by_steps(asked, retry_policy or {} if retry else None)
            return
        record = self._memo.get(kind) or self._remember(kind)
        if own is not None:
            record = with_own(record, own) or self._record(kind, own)
        channel.send(name, key, body, record, mandatory, timeout)

    def batch(self, max_size: int = DEFAULT_BATCH_SIZE) -> Batch:
        """For a `with` block in which many messages are published: see `Batch`."""
        return Batch(self, max_size)

    @property
    def supports_batch_publish(self) -> bool:
        """Whether messages are held back until a batch is full: no, they leave at once."""
        return False

    def prepare(self, body: Any, routing_key: str | None = None, **options: Any) -> Outgoing:
        """What `publish` with these arguments would send, but for the declaring and the sending.

        `TypeError` for an argument that `publish` does not have. Raises `EncodeError`.
        """
        given = {**_DEFAULTS, **options}
        unknown = sorted(given.keys() - _DEFAULTS.keys())
        if unknown:
            raise TypeError(f"publish has no argument {unknown[0]!r}")
        properties = {name: given[name] for name in PROPERTIES}
        properties["content_type"], properties["content_encoding"], body = self._encode(
            body, given["serializer"], given["content_type"], given["content_encoding"]
        )
        body, headers = self._compressed(body, given["headers"], given["compression"])
        # A copy, because it may be published later, and the caller's dict be another one then.
        properties["headers"] = copied(dict(headers or ())) or None
        if given["expiration"] is not None:
            properties["expiration"] = str(milliseconds(given["expiration"]))
        properties["reply_to"] = getattr(given["reply_to"], "name", given["reply_to"])
        key = self.routing_key if routing_key is None else routing_key
        exchange = given["exchange"] or self._exchange
        return Outgoing(body, properties, exchange, key, given["mandatory"], given["timeout"])

    def _remember(self, kind: tuple[Any, ...]) -> Any:
        """The record of the properties that many messages have in common."""
        if len(self._memo) >= MEMO_LIMIT:
            self._memo.clear()
        record = self._memo[kind] = self._record(kind)
        return record

    def _record(self, kind: tuple[Any, ...], own: Own | None = None) -> Any:
        """The transport's record, with every value converted and checked."""
        values: dict[str, Any] = dict(zip(KIND, kind, strict=True))
        if own is not None:
            values.update(zip(OWN, own, strict=True), headers=dict(own[0] or ()) or None)
        mode, reply_to = values["delivery_mode"], values["reply_to"]
        values["delivery_mode"] = maybe_delivery_mode(mode or self._exchange.delivery_mode)
        values["reply_to"] = getattr(reply_to, "name", reply_to)
        return self.channel.raw.properties(values)

    def _encode(
        self,
        body: Any,
        serializer: str | None,
        content_type: str | None,
        content_encoding: str | None,
    ) -> tuple[str, str, Any]:
        """Content type, encoding and bytes. With a content type the body is taken as it is."""
        if not content_type:
            content_type, content_encoding, body = dumps(body, serializer or self.serializer)
        if isinstance(body, str):
            content_encoding = content_encoding or "utf-8"
            body = body.encode(content_encoding)
        elif body.__class__ is not bytes:
            body = _bytes_of(body)
        return content_type, content_encoding or "binary", body

    def _compressed(
        self, body: bytes, headers: Mapping[str, Any] | None, compression: str | None
    ) -> tuple[bytes, Mapping[str, Any] | None]:
        """Body and headers, with the compression that is asked for, or else the default one."""
        compression = self.compression if compression is None else compression
        if not compression:
            return body, headers
        body, content_type = compress(body, compression)
        return body, dict(headers or (), compression=content_type)

    def _publish_by_steps(self, asked: _Publish, retry_policy: dict[str, Any] | None) -> None:
        """Declare what is to be declared and publish; with a policy again, if that fails."""
        connection = self.connection
        if retry_policy is not None:
            if connection is None:
                raise RecoverableConnectionError("the producer has no connection to retry with")
            given, last = {"timeout": asked.timeout, **retry_policy}, self._policy
            if last is None or last[0] != given:
                last = self._policy = given, RetryPolicy(**given)
            connection.call_by_policy(self, partial(self._declare_and_publish, asked), last[1])
        elif asked.timeout is not None and connection is not None:
            connection.retrying(partial(self._declare_and_publish, asked), None, asked.timeout)
        else:
            self._declare_and_publish(asked)

    def _declare_and_publish(self, asked: _Publish) -> None:
        channel, needed, kind = self.channel, asked.declare, asked.kind
        if self.auto_declare and self._exchange.name:
            needed = [*needed, self._exchange]
        if needed:
            self._declare_all(needed, channel)
        record = self._memo.get(kind) or self._remember(kind)
        if asked.own is not None:
            record = with_own(record, asked.own) or self._record(kind, asked.own)
        timeout = None if asked.timeout is None else channel.connection.time_left()
        channel.publish_record(
            asked.exchange, asked.routing_key, asked.body, record, asked.mandatory, timeout,
            asked.confirm_timeout,
        )  # fmt: skip
        if not (self.auto_declare and self._exchange.name) or self._exchange.can_cache_declaration:
            self._open = channel

    def _declare_all(self, needed: list[Exchange | Queue], channel: Channel) -> None:
        """Declare what was not yet. With a buffer a lost connection holds that up no more than it
        does publishing: it is made again, or the declarations are taken for later.
        """
        connection = channel.connection
        for losses in count():
            try:
                for entity in needed:
                    maybe_declare(entity, channel)
            except connection.recoverable_connection_errors:
                if connection.buffer is None or connection.connected or losses >= MOST_LOSSES:
                    raise
                _ = connection.default_channel  # the channel comes back with it
            else:
                return

    @property
    def exchange(self) -> Exchange:
        """The default exchange, bound."""
        return self._exchange

    @exchange.setter
    def exchange(self, exchange: Exchange | str | None) -> None:
        self._take_exchange(exchange)

    def _take_exchange(self, exchange: Exchange | str | None) -> None:
        if not isinstance(exchange, Exchange):
            exchange = Exchange(exchange or "", no_declare=True)
        if self._channel is not None:
            exchange = exchange.bind(self._channel)
        self._exchange = exchange
        self._open = None
        self._memo.clear()

    @property
    def channel(self) -> Channel:
        """Its channel, opened now if it was made with a connection.

        `NotBoundError` if it was made with neither.
        """
        if not isinstance(self._channel, Channel):
            if self._channel is None:
                raise NotBoundError("the producer has no channel")
            self._channel = maybe_channel(self._channel)
            self._attach(self._channel)
        return self._channel

    @property
    def connection(self) -> Connection | None:
        """The connection of its channel, None if it has none."""
        if self.__connection__ is None and self._channel is not None:
            return self.channel.connection
        return self.__connection__

    def revive(self, channel: Channel | Connection) -> None:
        """Go on with a new channel (or a connection's default one, when it is needed)."""
        self._open = None
        self._memo.clear()
        self._channel = channel
        self._exchange = self._exchange.bind(channel)
        if isinstance(channel, Channel):
            self._attach(channel)
        else:
            self.__connection__ = channel

    def unbind(self) -> None:
        """Let go of channel and connection; `revive` gives it new ones."""
        self._open = None
        self._channel = self.__connection__ = None

    def _attach(self, channel: Channel) -> None:
        if self.on_return is not None:
            channel.events["basic_return"].add(self.on_return)

    def declare(self) -> None:
        """Declare the default exchange, unless that is the nameless one."""
        self._exchange.declare()

    def maybe_declare(
        self, entity: Exchange | Queue | None, retry: bool = False, **retry_policy: Any
    ) -> bool:
        """Declare it unless this connection has done so; see `common.maybe_declare`."""
        return entity is not None and maybe_declare(entity, self.channel, retry, **retry_policy)

    def release(self) -> None:
        """Nothing to give back; a producer from a pool goes back there."""

    close = release

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        """Release it. After an error a connection that came from a pool is not used again."""
        if exc_type is not None and self.__connection__ is not None:
            self.__connection__.discard()
        self.release()

    def __reduce__(self) -> tuple[Any, ...]:
        return self.__class__, (
            None, self._exchange, self.routing_key, self.serializer, self.auto_declare,
            self.compression,
        )  # fmt: skip

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self._channel!r}>"


def _bytes_of(body: Any) -> bytes:
    """Of whatever `bytes` takes, but for a number: `bytes(5)` would be five zeros."""
    if not isinstance(body, int):
        with suppress(TypeError):
            return bytes(body)
    raise TypeError(f"a body with a content type is bytes or text, not {type(body).__name__}")


class Batch:
    """What `Producer.batch` returns, for a `with` block. Messages leave at once.

    In confirm mode `publish` does not wait for each confirm. When `max_size` publishes have none
    it waits for half of them, and the end of the block for all; an error then is about one of the
    messages of the block.
    """

    def __init__(self, producer: Producer, max_size: int) -> None:
        if max_size < 1:
            raise ValueError(f"max_size is {max_size}, not 1 or more messages")
        self.producer = producer
        self.max_size = max_size
        self._channels: list[Channel] = []
        """One for each block that is open: the producer may get another meanwhile."""

    def __enter__(self) -> Self:
        channel = self.producer.channel
        channel.adapt(self.max_size, begins=True)
        self._channels.append(channel)
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        """Wait for the confirms, unless by an exception."""
        try:
            if exc_type is None:
                self.flush()
        finally:
            self._channels.pop().adapt(self.max_size, begins=False)

    def flush(self) -> None:
        """Wait for the confirms of all that was published, in confirm mode or with a buffer."""
        channel = self.producer.channel
        if channel.confirming or channel.connection.buffer is not None:
            channel.wait_for_confirms()
