"""Applies the frames of a STOMP client that has logged in to its one model channel."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from ...errors import AMQPError
from ...model.events import Cancelled, ChannelClosed, Confirmed
from ...model.flow_control import ADMITTED
from ...model.message import Message
from ...model.queues import Entry
from ...model.statistics import count_size
from ...wire.properties import PLAIN
from ...wire.stomp import Headers, STOMPError, encode_text, frame
from ..protocol import ServerConnection
from .conversion import to_properties
from .destinations import Queues, destination_of, parse
from .login import VERSIONS
from .receipts import Receipts, receipt_frame
from .subscriptions import Subscriptions, describe_tag
from .transactions import Transactions


def error_frame(summary: str, detail: str, *more: tuple[str, str]) -> bytes:
    """Encode an `ERROR`."""
    headers = ("message", summary), ("content-type", "text/plain"), ("version", ",".join(VERSIONS))
    return frame("ERROR", headers + more, encode_text(detail))


class Session:
    """The state of one connection in its virtual host.

    Call it under the broker's lock. Methods raise `AMQPError`. A frame that must wait for disk
    space or an authentication service can be handled again later, and takes effect once.
    """

    def __init__(self, connection: ServerConnection, version: str) -> None:
        assert connection.model is not None
        self._connection, self._model = connection, connection.model
        self._topic_exchange = connection.settings.stomp_exchange
        self._sizes = self._model.vhost.broker.size_histogram
        self._channel = channel = self._model.channel(1)
        channel.defers_publishes = True
        self._queues = Queues(channel)
        self.subscriptions = Subscriptions(channel, self._queues, connection.settings, version)
        self.receipts = Receipts(channel, connection.write)
        self.transactions = Transactions(self._model.vhost.broker.alarm)

    # -- Input

    def send(self, headers: Headers, body: bytes) -> None:
        """Handle `SEND`. Its receipt follows the broker's confirm."""
        try:
            if "message-id" in headers:
                raise STOMPError("Invalid header", "'message-id' is not allowed on 'SEND'.\n")
            destination = destination_of("SEND", headers)
            exchange, key = destination.exchange_for(self._topic_exchange), destination.key
            if destination.kind == "queue" and key not in self._queues.declared:
                self._queues.declare_shared(key, headers)
            target = parse(headers["reply-to"]) if "reply-to" in headers else None
            if target is not None and target.kind == "temp_queue":
                headers = {**headers, "reply-to": self.subscriptions.reply_queue(target)}
            properties, receipt = to_properties(headers), headers.get("receipt")
            if "transaction" in headers:
                self._postpone(Message(exchange, key, properties, body), headers)
                return
        except AMQPError as error:
            self.report_refusal(error, headers, body)
            raise
        if receipt is not None:
            self.receipts.expect()
        self._channel.publish(exchange, key, body, properties, False, ADMITTED)
        count_size(self._sizes, len(body))
        if receipt is not None:
            self.receipts.add(receipt)

    def _postpone(self, message: Message, headers: Headers) -> None:
        transaction = self.transactions.get("SEND", headers)
        content = message.exchange, message.routing_key, message.body, message.properties
        publish = partial(self._channel.publish, *content, timeout=ADMITTED)
        self.transactions.add(transaction, publish, message)
        count_size(self._sizes, len(message.body))
        if "receipt" in headers:
            transaction.receipts.append(headers["receipt"])

    def report_refusal(self, error: AMQPError, headers: Headers, body: bytes | int) -> None:
        """Report a `SEND` that did not reach the channel. `body` may be only a size."""
        exchange, key, properties = "", headers.get("destination", ""), PLAIN
        with suppress(STOMPError):
            destination = destination_of("SEND", headers)
            exchange, key = destination.exchange_for(self._topic_exchange), destination.key
        with suppress(STOMPError):
            properties = to_properties(headers)
        self._channel._report_refusal(error, exchange, key, properties, body)

    def handle(self, command: str, headers: Headers) -> None:
        """Handle a frame other than `SEND`, `CONNECT` and `DISCONNECT`."""
        if command != "ACK":
            self.drain()  # earlier deliveries and receipts precede this frame's receipt
        if command in {"ACK", "NACK"}:
            self._settle(command, headers)
        elif command == "COMMIT":
            self._commit(headers)
            return
        elif command == "SUBSCRIBE":
            self.subscriptions.subscribe(headers)
        elif command == "UNSUBSCRIBE":
            self.subscriptions.unsubscribe(headers)
        elif command == "BEGIN":
            self.transactions.begin(headers)
        elif command == "ABORT":
            self.transactions.remove(self.transactions.get(command, headers))
        else:
            raise STOMPError("Bad command", f'Could not interpret command "{command:.100}"\n')
        if "receipt" in headers:
            self._connection.write(receipt_frame(headers["receipt"]))

    def _commit(self, headers: Headers) -> None:
        """Handle `COMMIT`. Its receipt, and then those of its messages, follow their confirms."""
        transaction = self.transactions.get("COMMIT", headers)
        receipts = [headers["receipt"]] if "receipt" in headers else []
        receipts += transaction.receipts
        if receipts:
            self.receipts.expect()
        self.transactions.commit(transaction)
        for each in receipts:
            self.receipts.add(each)

    def _settle(self, command: str, headers: Headers) -> None:
        settle = self.subscriptions.settlement(command, headers)
        if "transaction" in headers:
            self.transactions.add(self.transactions.get(command, headers), settle)
        else:
            settle()

    # -- Output

    def drain(self) -> None:
        """Encode the model's delivery queue. Raises `AMQPError` if the session must end."""
        delivery_queue, out = self._model.delivery_queue, self._connection.out
        message_frame = self.subscriptions.message_frame
        while delivery_queue:
            item = delivery_queue.popleft()
            if isinstance(item, Entry):
                out.append(message_frame(item))
            elif type(item) is Confirmed:
                self.receipts.confirm(item)
            elif type(item) is Cancelled:
                self._cancelled(item.consumer_tag)
            elif type(item) is ChannelClosed:
                raise item.error

    def _cancelled(self, tag: str) -> None:
        self.subscriptions.forget(tag)
        detail = (
            "The server has canceled a subscription.\n"
            f"No more messages will be delivered for {describe_tag(tag)}.\n"
        )
        named = "subscription", tag[2:]
        self._connection.write(error_frame("Server cancelled subscription", detail, named))
