"""Records where the messages of one run went, as evidence for the diagnosis."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from typing import NamedTuple

from ...model.channel import Channel
from ...model.message import Message


class Input(NamedTuple):
    """The queue from which a consumer last received a message."""

    place: str
    auto_ack: bool


class Traffic:
    """The publishes and deliveries of all clients, by place. Call with the broker's lock held."""

    def __init__(self) -> None:
        self._routes: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        self.missed: set[tuple[str, str]] = set()
        """The exchanges and queues between which a route of the reference run was missing."""
        self.entered: Counter[str] = Counter()
        self.sent: Counter[str] = Counter()
        """The messages that were sent to any client, without redeliveries."""
        self._channels: dict[tuple[str, Message], Channel] = {}
        self.consumer_sites: dict[str, str] = {}
        """The places from which the application has received a message, with the code that did."""
        self.caller_site = ""
        """The code that has sent the latest RPC request."""
        self.requeued: dict[Message, str] = {}
        """The messages that the application has requeued itself, with their places."""
        self.repeated: dict[Message, str] = {}
        """The messages that it received again because of a closed channel or a second publish."""
        self.repeats: Counter[Message] = Counter()
        self._last_input: dict[object, Input] = {}
        self.settled_inputs: dict[str, Input] = {}
        """By place, the input that a consumer had already settled when it published there."""

    def add_route(
        self, exchange: str, key: str, places: Collection[str], reference: Traffic | None
    ) -> None:
        """Record the queues that a message was routed to."""
        self._routes[exchange, key].update(places)
        expected = set() if reference is None else reference._routes.get((exchange, key), set())
        self.missed.update((exchange, each) for each in expected.difference(places))

    def add_delivery(self, place: str, message: Message, channel: Channel) -> Channel | None:
        """Record a delivery. For a redelivery, return the channel that had the message before."""
        earlier = self._channels.get((place, message))
        self._channels[place, message] = channel
        self.sent[place] += earlier is None
        return earlier

    def add_repeat(self, place: str, message: Message, is_requeued: bool = False) -> None:
        """Record that the application has received a message again."""
        (self.requeued if is_requeued else self.repeated)[message] = place
        self.repeats[message] += not is_requeued

    def add_input(self, consumer: object, source: Input) -> None:
        """Record the latest delivery to one of the application's consumers."""
        self._last_input[consumer] = source

    def add_output(self, consumer: object, place: str) -> None:
        """Record a publish of a consumer that holds no unacked delivery."""
        if (source := self._last_input.get(consumer)) is not None:
            self.settled_inputs[place] = source
