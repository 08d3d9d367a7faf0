"""Base classes for long-running consumers that reconnect automatically."""

from __future__ import annotations

import logging
import time
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from minibroker.common.signals import reraise_interrupt

from .channel import Channel
from .common import ignore_errors
from .connection import Connection
from .consumer import Consumer, settle_undecodable
from .exceptions import ConnectionLost, ConsumerCancelled, MiniBrokerClientError, OperationalError
from .message import Message
from .producer import Producer
from .transport.deadlines import ReplyDeadline
from .transport.steps import run
from .utils.limits import TokenBucket
from .utils.objects import cached_property

if TYPE_CHECKING:
    from .transport.stream_positions import StreamPosition

__all__ = ["ConsumerMixin", "ConsumerProducerMixin"]

logger = logging.getLogger(__name__)


class ConsumerMixin:
    """A base class for a worker that consumes until `should_stop` is true, reconnecting as needed.

    A subclass sets `connection` and implements `get_consumers`; then call `run`. Override the
    `on_…` hooks to react to lifecycle events.

    `should_stop` may be a property or be set from another thread. It is checked after each event,
    and every `safety_interval` seconds while idle.
    """

    connection: Connection
    connect_max_retries: int | None = None
    """The maximum number of connection retries. `None` means no limit."""
    should_stop: bool = False
    sleep: Callable[[float], object] = staticmethod(time.sleep)
    monotonic: Callable[[], float] = staticmethod(time.monotonic)
    _stream_positions: dict[str, StreamPosition] | None = None
    """Where `run` resumes reading streams after it has replaced the consumers."""

    @abstractmethod  # Not an ABC: as in Kombu, a subclass may omit this method.
    def get_consumers(
        self,
        Consumer: Callable[..., Consumer],  # noqa: N803 -- Kombu's name
        channel: Channel,
    ) -> Sequence[Consumer]:
        """Create the consumers to run. Subclasses must implement this method.

        Args:
            Consumer: A consumer factory that already has the channel. Call it as
                `Consumer(queues=…, callbacks=…)`.
            channel: The channel that the consumers will use.

        Returns:
            The consumers, not yet started.
        """
        name = type(self).__name__
        raise NotImplementedError(f"{name} must implement get_consumers(Consumer, channel)")

    def on_connection_revived(self) -> None:
        """Run after each successful connect, including the first. Does nothing by default."""

    def on_consume_ready(
        self, connection: Connection, channel: Channel, consumers: Sequence[Consumer], **kwargs: Any
    ) -> None:
        """Run after the consumers have started. Does nothing by default.

        Args:
            connection: The connection in use.
            channel: The consumers' channel.
            consumers: The running consumers.
            **kwargs: The extra keyword arguments that were passed to `consume`.
        """

    def on_consume_end(self, connection: Connection, channel: Channel) -> None:
        """Run after the consumers have been cancelled. Does nothing by default.

        Args:
            connection: The connection in use.
            channel: The consumers' channel.
        """

    def on_iteration(self) -> None:
        """Run before each wait for an event. Does nothing by default."""

    def on_decode_error(self, message: Message, exc: Exception) -> None:
        """Handle a message that cannot be decoded. By default, log the error and keep the message.

        It is moved to `QUEUE.dead`. It is rejected instead if its queue has a dead-letter exchange,
        is temporary, or was not declared on this connection.

        Args:
            message: The undecodable message.
            exc: The decoding error.

        Raises:
            MessageNotKept: The message could not be moved. This error ends `run`.
        """
        logger.error(
            "Can't decode message body: %s (type:%r encoding:%r)",
            exc, message.content_type, message.content_encoding,
        )  # fmt: skip
        settle_undecodable(message, exc)

    def on_connection_error(self, exc: BaseException, interval: float) -> None:
        """Handle a failed connection attempt. By default, log a warning.

        Args:
            exc: The connection error.
            interval: The delay before the next attempt, in seconds.
        """
        logger.warning("Broker connection error, trying again in %s seconds: %r", interval, exc)

    @contextmanager
    def extra_context(self, connection: Connection, channel: Channel) -> Iterator[None]:
        """Provide a context that is active while the consumers run. Does nothing by default.

        The context is entered after the consumers start and exited before they are cancelled.

        Args:
            connection: The connection in use.
            channel: The consumers' channel.
        """
        yield

    @cached_property
    def restart_limit(self) -> TokenBucket:
        """The rate limit for restarts in `run`. Defaults to one per second."""
        return TokenBucket(1, monotonic=self.monotonic)

    @property
    def connection_errors(self) -> tuple[type[Exception], ...]:
        """The exception classes that indicate a connection error."""
        return self.connection.connection_errors

    @property
    def channel_errors(self) -> tuple[type[Exception], ...]:
        """The exception classes that indicate a channel error."""
        return self.connection.channel_errors

    def run(self, _tokens: float = 1, **kwargs: Any) -> None:
        """Consume until `should_stop` is true.

        After a connection or channel error, or if the broker cancels one of the consumers, log a
        warning and start again, at the rate that `restart_limit` allows.

        Args:
            _tokens: The number of `restart_limit` tokens that each start uses.
            **kwargs: Arguments for `consume`.
        """
        self._stream_positions = {}
        try:
            self._run_with_restarts(_tokens, kwargs)
        finally:
            self._stream_positions = None

    def _run_with_restarts(self, tokens: float, options: dict[str, Any]) -> None:
        limit = self.restart_limit
        errors = self.connection.connection_errors + self.connection.channel_errors
        while not self.should_stop:
            if not limit.can_consume(tokens):
                self.sleep(limit.expected_time(tokens))
                continue
            try:
                for _ in self.consume(limit=None, **options):
                    pass
            except ConsumerCancelled:
                logger.warning("A consumer was cancelled by the broker, starting again")
            except errors as error:
                reraise_interrupt()
                if isinstance(error, MiniBrokerClientError) and error.failed_messages:
                    logger.exception("Published messages have failed, starting again")
                else:
                    logger.warning("Connection to broker lost, trying again", exc_info=True)

    def consume(
        self,
        limit: int | None = None,
        timeout: float | None = None,
        safety_interval: float = 1,
        **kwargs: Any,
    ) -> Iterator[None]:
        """Connect, start the consumers and handle events until `should_stop` is true.

        Args:
            limit: The maximum number of waits for an event, including idle ones. `None` means no
                limit.
            timeout: Maximum time without an event, in seconds. `None` waits indefinitely.
            safety_interval: How often to check `should_stop` while idle, in seconds.
            **kwargs: Arguments for `on_consume_ready`.

        Yields:
            `None`, after each event.

        Raises:
            TimeoutError: No event arrived for `timeout` seconds.
            ConsumerCancelled: The broker has cancelled one of the consumers.
        """
        elapsed = 0.0
        with ExitStack() as closing, self.consumer_context(**kwargs) as (connection, _, _):
            for _ in range(limit) if limit else count():
                if self.should_stop:
                    break
                self.on_iteration()
                try:
                    _drain(connection, safety_interval)
                except TimeoutError:
                    reraise_interrupt()
                    if not connection._engine.recovers:  # otherwise the next wait reconnects
                        connection.heartbeat_check()
                    self._on_idle(safety_interval)
                    elapsed += safety_interval
                    if timeout and elapsed >= timeout:
                        closing.enter_context(ReplyDeadline(0))  # the broker may have stalled
                        raise
                except OSError:
                    if not self.should_stop:
                        raise
                else:
                    yield
                    elapsed = 0.0

    def _on_idle(self, seconds: float) -> None:
        """Do nothing. This is called after each wait without an event."""

    @contextmanager
    def consumer_context(
        self, **kwargs: Any
    ) -> Iterator[tuple[Connection, Channel, Sequence[Consumer]]]:
        """Connect, start the consumers and enter `extra_context`, as a context manager.

        Args:
            **kwargs: Arguments for `on_consume_ready`.

        Yields:
            `(connection, channel, consumers)`.
        """
        with (
            self.Consumer() as (connection, channel, consumers),
            self.extra_context(connection, channel),
        ):
            self.on_consume_ready(connection, channel, consumers, **kwargs)
            yield connection, channel, consumers

    def create_connection(self) -> Connection:
        """Return the connection to consume on. By default this is a clone of `connection`."""
        return self.connection.clone()

    @contextmanager
    def establish_connection(self) -> Iterator[Connection]:
        """Open the connection from `create_connection` with retries, as a context manager.

        Yields:
            The open connection.
        """
        with self.create_connection() as connection:
            connection.ensure_connection(self.on_connection_error, self.connect_max_retries)
            yield connection

    @contextmanager
    def Consumer(self) -> Iterator[tuple[Connection, Channel, Sequence[Consumer]]]:  # noqa: N802 -- Kombu's name
        """Connect and start the consumers, as a context manager, without entering `extra_context`.

        Yields:
            `(connection, channel, consumers)`.
        """
        with self.establish_connection() as connection:
            positions = {} if self._stream_positions is None else self._stream_positions
            self.on_connection_revived()
            channel = connection.default_channel
            run(channel._lifecycle.check_streams(positions))
            make = partial(Consumer, channel, on_decode_error=self.on_decode_error)
            consumers = self.get_consumers(make, channel)
            with ExitStack() as stack:
                for consumer in consumers:
                    consumer._resume_at = dict(positions)
                    stack.enter_context(consumer)
                    positions.update(consumer._positions)
                yield connection, channel, consumers
                for consumer in consumers:
                    # A stopping worker must not be called with more messages.
                    consumer._stop_consuming()
            self.on_consume_end(connection, channel)

    def maybe_conn_error(self, fun: Callable[[], Any]) -> Any:
        """Call a function, ignoring connection and channel errors.

        Args:
            fun: The function, which takes no arguments.

        Returns:
            The function's result, or `None` if an error was ignored.
        """
        return ignore_errors(self.connection, fun)


class ConsumerProducerMixin(ConsumerMixin):
    """A `ConsumerMixin` that also provides a producer on a separate connection."""

    _producer_connection: Connection | None = None

    def on_consume_end(self, connection: Connection, channel: Channel) -> None:
        """Close the producer's connection.

        Args:
            connection: The consumers' connection.
            channel: The consumers' channel.
        """
        self._close_producer_connection()

    def run(self, _tokens: float = 1, **kwargs: Any) -> None:
        """Consume like `ConsumerMixin.run`, and close the producer's connection at the end.

        Args:
            _tokens: The number of `restart_limit` tokens that each start uses.
            **kwargs: Arguments for `consume`.
        """
        try:
            super().run(_tokens, **kwargs)
        finally:
            self._close_producer_connection()

    def _close_producer_connection(self) -> None:
        connection, self._producer_connection = self._producer_connection, None
        if connection is not None:
            connection.close()

    def _on_idle(self, seconds: float) -> None:
        """With `confirm_window`, report or repeat failed publishes, as no later publish may."""
        connection = self._producer_connection
        if connection is not None and any(list(connection._engine.lifecycle.windows)):
            try:
                connection.wait_for_confirms(seconds)
            except (TimeoutError, OperationalError) as error:  # the next call tries again
                reraise_interrupt()
                if isinstance(error, OperationalError) and error.failed_messages:
                    raise

    @property
    def producer(self) -> Producer:
        """A new producer on `producer_connection`."""
        return Producer(self.producer_connection)

    @property
    def producer_connection(self) -> Connection:
        """The connection used for publishing. It is opened on first access."""
        if self._producer_connection is None:
            connection = self.connection.clone()
            connection.ensure_connection(self.on_connection_error, self.connect_max_retries)
            self._producer_connection = connection
        return self._producer_connection


def _drain(connection: Connection, timeout: float) -> None:
    """Handle one event. Raise a connection error only if the mixin must replace the connection."""
    try:
        connection.drain_events(timeout=timeout)
    except OperationalError as error:
        if connection.connected or not connection._engine.recovers:
            raise
        # `recover` has reached a limit, but only `connect_max_retries` ends `run`.
        raise ConnectionLost(str(error)) from error
