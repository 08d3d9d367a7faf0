"""MQTT as a transport: of a connection and a channel it has what the ends of a link use.

Everything else is refused by its name.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, cast

from minibroker.model.message import Message
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import MethodRecord
from minibroker.wire.mqtt import Publish
from minibroker.wire.properties import Properties

from ... import exceptions
from ...transport.base import Address, Capabilities, Listener, TransportChannel, answer_to, name_of
from ...transport.dialling import shown
from ..link import NOTES
from .client import PORT, ConnectUnanswered, MqttClient, OlderServer
from .conversion import is_retained, key_of, to_amqp, to_mqtt, topic_of
from .settings import MQTT3, ONLY, Settings, settings_of, shortfalls

logger = logging.getLogger("minibroker_client.bridge")
PATIENT = 3
"""So many connects without an answer, one after the other, are taken for a server that does not
know the protocol: some close the connection then."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A message to be acked."""

    tag: int
    redelivered: bool
    message: Message
    seq: object
    """What tells it from an equal one, of which message ids are made: the packet identifier, which
    is the same when it comes again. What comes at most once has something new."""
    consumer: None = None


class MqttChannel:
    """What a source and a target ask of a channel. A source acks in the order of arrival."""

    channel_id = 1

    def __init__(self, client: MqttClient, settings: Settings, patience: float | None) -> None:
        self._client = client
        self._settings = settings
        self._patience = patience
        self._callback: Callable[[Any], None] | None = None
        self._unacked: deque[tuple[int, int]] = deque()
        self.highest_tag = 0

    @property
    def closed(self) -> bool:
        """Whether the connection is."""
        return self._client.closed

    def close(self) -> None:
        """Nothing to do: there is no channel in MQTT."""

    def call(self, method: MethodRecord) -> MethodRecord:
        """How many wait at the server it does not tell: 0. Asking keeps the connection alive.

        A PUBACK is a confirm, the prefetch was said while connecting (`Settings.window`), and which
        name may stand for an exchange was checked before.
        """
        if isinstance(method, (spec.BasicQos, spec.ConfirmSelect, spec.ExchangeDeclare)):
            return answer_to(method)
        if not isinstance(method, spec.QueueDeclare):
            raise self._unknown(name_of(method))
        if not method.passive:
            raise exceptions.NotSupported(f"{self._client.where}: MQTT has no queues to declare")
        self._client.pump(0)
        return spec.QueueDeclareOk(method.queue)

    def __getattr__(self, name: str) -> Any:
        if not hasattr(TransportChannel, name):
            raise AttributeError(name)
        raise self._unknown(name)

    def _unknown(self, what: str) -> exceptions.NotSupported:
        return exceptions.NotSupported(f"{self._client.where}: no {what} here: mqtt:// {ONLY}")

    # -- of a source

    def consume(self, queue: str, callback: Callable[[Any], None], **_: Any) -> str:
        """Subscribe, and have the callback told each message from now on."""
        self._callback = callback
        self._client.subscribe(self._settings.topic_filter, self._patience)
        self.hand_out()
        return "mqtt"

    def hand_out(self) -> None:
        """Give the callback what came."""
        messages, callback = self._client.messages, self._callback
        while messages and callback is not None:
            callback(self._delivery(messages.popleft()))

    def _delivery(self, message: Publish) -> Delivery:
        self.highest_tag += 1
        number = message.identifier
        self._unacked.append((self.highest_tag, number))
        prefix = self._settings.prefix
        values = to_amqp(message.properties, number > 0, message.retain, prefix)
        carried = Message("", key_of(message.topic, prefix), values, message.body)
        seq = ("mqtt", number) if number else secrets.token_hex(8)
        return Delivery(self.highest_tag, message.dup, carried, seq)

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Ack it and all before it, which is the only way here."""
        unacked = self._unacked
        while unacked and unacked[0][0] <= tag:
            number = unacked.popleft()[1]
            if number:
                self._client.ack(number)

    # -- of a target

    @property
    def unconfirmed(self) -> int:
        """How many publishes have no answer yet, as far as was read."""
        return len(self._client.unanswered)

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """The record to publish with. `TypeError` for an unknown name."""
        return Properties(**values)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish. `ValueError` for what MQTT cannot carry."""
        settings, client = self._settings, self._client
        topic = topic_of(routing_key, settings.prefix)
        fields = to_mqtt(properties, settings.prefix) if client.is_mqtt5 else {}
        retain = settings.retain or is_retained(properties)
        return client.publish(topic, body, retain, fields)

    def answer(self, number: int) -> bool | None:
        """Whether a publish was taken; None while that is not known. It is told once."""
        return self._client.answers.pop(number, None)

    def refusal(self, number: int) -> str | None:
        """Why a publish will never be taken; None when that is not so. It is told once."""
        return self._client.refusals.pop(number, None)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until no more than so many have no answer. `TimeoutError` after `timeout`."""
        end = inf if timeout is None else time.monotonic() + timeout
        while self.unconfirmed > outstanding:
            left = end - time.monotonic()
            if left <= 0:
                raise TimeoutError(f"{self._client.where} does not confirm in time")
            self._client.pump(left)


@dataclass(slots=True)
class ServerNotes:
    """What an end has found out of a server, for its next connection there."""

    said: set[str] = field(default_factory=set)
    unanswered: int = 0
    is_older: bool = False
    """Whether the server knows the older protocol only."""
    had_state: bool = False
    """Whether the server should have kept something."""


class MqttConnection:
    """The connection of one end of a link. For one thread at a time."""

    def __init__(self, address: Address, settings: Settings) -> None:
        self._where = shown(address)
        # Of this server alone: a link may fail over between several.
        notes: dict[str, ServerNotes] = address.options.get(NOTES, {})
        self._notes = notes.setdefault(self._where, ServerNotes())
        self._settings = settings
        self._client = self._connected(address)
        self._channel = MqttChannel(self._client, settings, address.connect_timeout)
        for text in shortfalls(settings, self._client.limits):
            self._say_once(text)
        if settings.side == "from":
            self._tell_what_was_kept()

    def _connected(self, address: Address) -> MqttClient:
        settings, notes = self._settings, self._notes
        older = replace(settings, protocol=MQTT3)
        if notes.is_older:
            return MqttClient(address, older)
        try:
            client = MqttClient(address, settings)
        except OlderServer:
            if not settings.falls_back:
                raise
            client = MqttClient(address, older)
            notes.is_older = True
        except ConnectUnanswered:
            notes.unanswered += 1
            if not settings.falls_back or notes.unanswered < PATIENT:
                raise
            client = MqttClient(address, older)
        else:
            notes.unanswered = 0
            return client
        self._say_once(
            f"it knows MQTT {MQTT3} only: topics and bodies pass, no properties and headers"
        )
        return client

    def _say_once(self, text: str) -> None:
        if text not in self._notes.said:
            self._notes.said.add(text)
            logger.warning("bridge: %s %s: %s", self._settings.side, self._where, text)

    def _tell_what_was_kept(self) -> None:
        notes, client = self._notes, self._client
        if notes.had_state and not client.kept:
            logger.warning(
                "bridge: from %s: the server has forgotten client id %s, and what came meanwhile",
                client.where, self._settings.client_id,
            )  # fmt: skip
        elif not client.kept:
            logger.info(
                "bridge: from %s: the server has nothing kept for client id %s, it begins now",
                client.where, self._settings.client_id,
            )  # fmt: skip
        notes.had_state = True

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        return self._client.closed

    def channel(self, listener: Listener) -> TransportChannel:
        """The one channel that there is."""
        return cast("TransportChannel", self._channel)

    def drain(self, timeout: float | None = None) -> None:
        """Wait for something, and deal with all that is there. `TimeoutError` when nothing came."""
        seconds = inf if timeout is None else timeout
        client, end = self._client, time.monotonic() + seconds
        # What came while somebody asked for something else is here already.
        left = 0 if client.messages else seconds
        while not client.pump(left) and not client.messages:
            left = end - time.monotonic()
            if left <= 0:
                raise TimeoutError("nothing came")
        self._channel.hand_out()

    def heartbeat_check(self) -> None:
        """Nothing to do: `drain` keeps it alive."""

    def abort(self) -> None:
        """End it at once, from any thread."""
        self._client.abort()

    def close(self) -> None:
        """Close it. Closing twice does nothing."""
        self._client.close()


class MqttTransport:
    """Connects the ends of links, and nobody else."""

    capabilities = Capabilities(
        exchange_types=frozenset({"topic"}), confirms=True, prefetch=True, wake_up=True
    )
    default_port: int | None = PORT

    def check(self, address: Address) -> None:
        """`ValueError` for what cannot be used."""
        settings_of(address)

    def connect(self, address: Address) -> MqttConnection:
        """Connect, or raise why not."""
        return MqttConnection(address, settings_of(address))


transport = MqttTransport()
