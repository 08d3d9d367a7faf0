"""The additions to the transport interface for the transports that only a bridge can use."""

from __future__ import annotations

from typing import Protocol

from ..exceptions import AccessRefused
from ..transport.base import Address, Transport


class MessageForbidden(AccessRefused):
    """The target denied the permission for one message. It may accept other messages."""


class NoSubscribers(Exception):
    """An MQTT server has discarded a message, because its topic has no subscribers."""


class BridgeOnlyTransport(Transport, Protocol):
    """A transport that only a link can use, such as MQTT."""

    def check(self, address: Address) -> None:
        """Validate the address and its options without connecting. Raises `ValueError`."""


class SubscribingChannel(Protocol):
    """The source channel of such a transport."""

    def dispatch(self) -> None:
        """Pass all received messages to the consumer callback, without reading more."""


class OnlyCopy:
    """The base class of a delivery that its source never repeats, such as one with MQTT's QoS 0."""

    __slots__ = ()
