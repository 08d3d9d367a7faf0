"""Sends PUBLISH packets to one client: live deliveries, and the retained messages of subscriptions.

Output is produced only as fast as the client reads it. Retained messages are looked up when their
turn comes, and live deliveries wait behind them, so that a new message cannot overtake the retained
message of its topic.

Source: MQTT 5, sections 3.3 and 4.9.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ...model.channel import Channel
from ...model.message import Message
from ...model.queues import Entry
from ...wire import mqtt
from ...wire.mqtt import MAX_PACKET_SIZE, MQTT5, Connect, PropertyValues
from ..protocol import DELIVERY_WINDOW, ServerConnection
from .conversion import CLIENT, QOS, RETAIN, expiry_of, is_valid_topic, printable, to_mqtt, topic_of
from .retained import RetainedMessages
from .subscriptions import Subscription, Subscriptions

MAX_UNACKED = 1000
"""Maximum number of unacked QoS 1 messages per client, including retained messages."""
LAST_IDENTIFIER = 0xFFFF
MAX_TOPIC_ALIASES = 16
"""Maximum number of topic aliases per connection, in each direction."""
TOPIC_CACHE_SIZE = 1000
"""Maximum number of cached conversions from routing key to topic."""
SEARCH_COST, SHAPE_COST = 100, 50
"""Bytes charged to `Sender.budget` for checking one retained topic, and one filter shape."""


@dataclass(slots=True)
class _Replay:
    """The progress of sending the retained messages for one subscription."""

    subscription: Subscription
    newest: int
    """The `RetainedMessages.newest` at the time of subscribing. Later messages arrive live."""
    search: Iterator[str]
    topic: str = ""
    """The matching topic to send next, if one has been found."""


class Sender:
    """The outgoing messages of one session. Call it under the broker's lock."""

    def __init__(
        self,
        connection: ServerConnection,
        channel: Channel,
        subscriptions: Subscriptions,
        retained: RetainedMessages,
        packet: Connect,
    ) -> None:
        self._connection = connection
        self._channel = channel
        self._subscriptions = subscriptions
        self._retained = retained
        self._client_id = packet.client_id
        self._is_5 = packet.version == MQTT5
        self.window: int = min(packet.properties.get("receive_maximum", MAX_UNACKED), MAX_UNACKED)
        """How many unacked QoS 1 messages the client may have."""
        self._max_packet_size = min(
            packet.properties.get("maximum_packet_size", MAX_PACKET_SIZE), MAX_PACKET_SIZE
        )
        self._has_logged_oversize = False
        self._max_aliases: int = min(
            packet.properties.get("topic_alias_maximum", 0), MAX_TOPIC_ALIASES
        )
        self._aliases: dict[bytes, int] = {}
        """The topic aliases that the client has received. As in RabbitMQ, none is reassigned."""
        self.budget = DELIVERY_WINDOW
        """Bytes that may still be encoded before the output is written. Searching counts too."""
        self.paused = False
        """Whether the backlog waits for a SUBACK, which must precede the retained messages."""
        self._identifier = 0
        self._unacked: dict[int, int] = {}
        """Delivery tags by packet identifier; 0 for retained messages, which have no tag."""
        self._topics: dict[str, bytes | None] = {}
        self._accepts_control_characters = False
        self._replays: OrderedDict[str, _Replay] = OrderedDict()
        """The subscriptions whose retained messages have not all been sent, by topic filter."""
        self._held: deque[Entry] = deque()
        """Live deliveries that wait for retained messages, the budget or the window."""
        self.has_backlog = False
        """Whether `send_backlog` must be called, because messages may be waiting."""

    # -- Live deliveries

    def deliver(self, entry: Entry) -> None:
        """Send a delivery from one of the session's queues, or add it to the backlog."""
        if (
            self.has_backlog
            or self.budget <= 0
            or (len(self._unacked) >= self.window and _needs_ack(entry))
        ):
            self._held.append(entry)
            self.has_backlog = True
        else:
            self._send_entry(entry)

    def _send_entry(self, entry: Entry) -> None:
        message, to_ack = entry.message, _needs_ack(entry)
        qos = int(to_ack and message.persistent)
        topic = self._topic(message.routing_key)
        sent = False
        if topic is not None and (qos or not (to_ack and entry.redelivered)):
            tag = entry.tag if qos else 0
            if (
                self._subscriptions.with_options
                or message.properties.headers
                or entry.expires is not None
            ):
                sent = self._send_with_options(entry, topic, qos, tag)
            else:
                sent = self._send(topic, message, qos, tag, None, (), dup=entry.redelivered)
        if to_ack and not (sent and qos):
            self._channel.ack(entry.tag)

    def _send_with_options(self, entry: Entry, topic: bytes, qos: int, tag: int) -> bool:
        """Send a message that has headers or an expiry, or that subscription options may affect."""
        message, now = entry.message, self._channel.vhost.now()
        matched: list[Subscription] = []
        if self._subscriptions.with_options:
            self.budget -= SHAPE_COST * len(self._subscriptions.shapes)
            is_own = message.headers.get(CLIENT) == self._client_id
            queue = int(_needs_ack(entry))  # the queue of the other QoS has its own copy
            matched = self._subscriptions.matching(topic_of(message.routing_key), queue)
            if is_own and not (matched := [each for each in matched if not each.no_local]):
                return False
        expiry = expiry_of(message, now)
        if expiry == 0:
            return False
        retain = RETAIN in message.headers and any(each.as_published for each in matched)
        if entry.expires is not None and message.ttl is not None:
            expiry = max(-(-(entry.expires - now) // 1000), 0)
        ids = [each.identifier for each in matched if each.identifier is not None]
        return self._send(
            topic, message, qos, tag, expiry, ids, dup=entry.redelivered, retain=retain
        )

    def ack(self, identifier: int, rejected: bool) -> None:
        """Ack or reject the delivery with this packet identifier. An unknown one is ignored."""
        tag = self._unacked.pop(identifier, 0)
        if tag and rejected:
            self._channel.reject(tag, requeue=False)
        elif tag:
            self._channel.ack(tag)

    # -- Retained messages and the backlog

    def add_retained(self, topic_filter: str, subscription: Subscription) -> None:
        """Add a subscription's retained messages to the backlog, replacing any that are pending."""
        newest = self._retained.newest()
        if newest:
            search = self._retained.search(topic_filter)
            self._replays[topic_filter] = _Replay(subscription, newest, search)
            self.has_backlog = True

    def cancel_retained(self, topic_filter: str) -> None:
        """Stop sending the retained messages of a subscription."""
        self._replays.pop(topic_filter, None)

    def send_backlog(self) -> None:
        """Send retained messages, then held deliveries, while the budget and the window allow."""
        if self.paused:
            return
        while self._replays:
            topic_filter, replay = next(iter(self._replays.items()))
            if not self._send_replay(replay):
                return
            del self._replays[topic_filter]
        held = self._held
        while held and self.budget > 0:
            if len(self._unacked) >= self.window and _needs_ack(held[0]):
                return
            self._send_entry(held.popleft())
        self.has_backlog = bool(held)

    def _send_replay(self, replay: _Replay) -> bool:
        """Send the next retained messages of a subscription, and return whether all are sent."""
        while self.budget > 0:
            if replay.topic and not self._send_retained(replay):
                return False
            self.budget -= SEARCH_COST
            topic = next(replay.search, None)
            if topic is None:
                return True
            replay.topic = topic
        return False

    def _send_retained(self, replay: _Replay) -> bool:
        """Send or skip the message of `replay.topic`. Return `False` if the window is full."""
        message = self._retained.get(replay.topic, replay.newest)
        topic = self._topic(replay.topic)
        if message is None or topic is None:
            return True
        subscription = replay.subscription
        qos = subscription.qos and int(message.persistent and QOS not in message.headers)
        if qos and len(self._unacked) >= self.window:
            return False
        expiry = expiry_of(message, self._channel.vhost.now())
        if expiry != 0:
            ids = [] if subscription.identifier is None else [subscription.identifier]
            self._send(topic, message, qos, 0, expiry, ids, retain=True)
        return True

    # -- Encoding

    def on_subscribe(self, topic_filter: str) -> None:
        """Send topics unchanged from now on if the client itself uses control characters."""
        if printable(topic_filter) != topic_filter:
            self._accepts_control_characters = True
            self._topics.clear()

    def _topic(self, key: str) -> bytes | None:
        """Return the encoded topic for a routing key, or `None` if it is not a valid MQTT topic."""
        try:
            return self._topics[key]
        except KeyError:
            if len(self._topics) >= TOPIC_CACHE_SIZE:
                self._topics.clear()
            topic, encoded = topic_of(key), None
            if is_valid_topic(topic):
                is_exact = self._accepts_control_characters
                encoded = (topic if is_exact else printable(topic)).encode(errors="replace")
            self._topics[key] = encoded
            return encoded

    def _send(  # noqa: PLR0913 -- the fields of PUBLISH
        self,
        topic: bytes,
        message: Message,
        qos: int,
        tag: int,
        expiry: int | None,
        ids: Sequence[int],
        *,
        dup: bool = False,
        retain: bool = False,
    ) -> bool:
        """Send a PUBLISH, or return `False` if it exceeds the client's maximum packet size."""
        more = packet = b""
        identifier, dup = (self._next_identifier(), dup) if qos else (0, False)
        if self._is_5:
            values = to_mqtt(message.properties)
            if expiry is not None:
                values["message_expiry"] = expiry
            if ids:
                values["subscription_id"] = list(ids)
            if self._max_aliases:
                packet = self._encode_with_alias(topic, message, identifier, values, dup, retain)
            if not packet:
                more = mqtt.properties(values)
        packet = packet or mqtt.publish(topic, message.body, identifier, more, dup, retain)
        size = len(packet)
        self.budget -= size
        if size > self._max_packet_size:
            self._log_oversize(size)
            return False
        if qos:
            self._unacked[identifier] = tag
        self._connection.out.append(packet)
        return True

    def _log_oversize(self, size: int) -> None:
        if not self._has_logged_oversize:
            self._has_logged_oversize = True
            reason = (
                f"a message of {size} bytes exceeds the client's maximum packet size of "
                f"{self._max_packet_size}; raise it in the client. Further drops are not logged"
            )
            self._connection.owner.log("dropped", reason=reason)

    def _encode_with_alias(
        self,
        topic: bytes,
        message: Message,
        identifier: int,
        values: PropertyValues,
        dup: bool,
        retain: bool,
    ) -> bytes:
        """Encode a PUBLISH that uses or assigns a topic alias (MQTT 5, 3.3.2.3.4).

        Returns `b""` if no alias is left, if the topic has only one byte (as in RabbitMQ), or if
        the packet would exceed the client's maximum size.
        """
        known = self._aliases.get(topic)
        alias = known or len(self._aliases) + 1
        if alias > self._max_aliases or len(topic) == 1:
            return b""
        more = mqtt.properties({**values, "topic_alias": alias})
        packet = mqtt.publish(b"" if known else topic, message.body, identifier, more, dup, retain)
        if len(packet) > self._max_packet_size:
            return b""
        self._aliases[topic] = alias
        return packet

    def _next_identifier(self) -> int:
        while True:
            self._identifier = self._identifier % LAST_IDENTIFIER + 1
            if self._identifier not in self._unacked:
                return self._identifier


def _needs_ack(entry: Entry) -> bool:
    """Return whether the broker expects an ack for a delivery."""
    return entry.consumer is not None and not entry.consumer.no_ack
