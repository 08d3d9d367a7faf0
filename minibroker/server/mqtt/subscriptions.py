"""The subscriptions of one session: their options, their limits, and which of them match a topic.

Source: MQTT 5, section 3.8; RabbitMQ's `rabbit_mqtt_processor` for the binding arguments.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from ...wire.fields import Table
from ...wire.mqtt import MAX_VARINT, MQTTError, Reason
from .conversion import Shape, filters_for, shape_of

MAX_SUBSCRIPTIONS = 50_000
MAX_LEVELS = 250_000
"""Maximum number of levels in all filters of a session. With `MAX_SUBSCRIPTIONS`, it bounds the
time for resuming or deleting the session.
"""
MAX_SHAPES = 1000
"""Maximum number of distinct filter shapes in a session. It bounds the time for matching."""
BINDING_BYTES, LEVEL_BYTES = 2000, 300
"""Estimated memory of a subscription, and of each level of its filter, in bytes."""
OPTIONS, KEY = "x-mqtt-subscription-opts", "x-binding-key"


@dataclass(slots=True)
class Subscription:
    """The QoS and options of one subscription."""

    qos: int
    no_local: bool = False
    """Whether messages that the client published itself are excluded."""
    as_published: bool = False
    """Whether live messages keep the retain flag that they were published with."""
    retain_handling: int = 0
    """When to send retained messages: 0 always, 1 only for a new subscription, 2 never."""
    identifier: int | None = None
    arguments: Table = field(default_factory=dict, compare=False)
    """The arguments of the binding."""

    @property
    def has_options(self) -> bool:
        """Whether the subscription has an option that affects how each message is sent."""
        return self.no_local or self.as_published or self.identifier is not None

    def as_arguments(self, key: str) -> Table:
        """Return the binding arguments that store this subscription for an MQTT 5 client."""
        options: dict[str, Any] = {
            "no-local": self.no_local,
            "qos": self.qos,
            "retain-as-published": self.as_published,
            "retain-handling": self.retain_handling,
        }
        if self.identifier is not None:
            options["id"] = self.identifier
        return {OPTIONS: options, KEY: key}

    @classmethod
    def of(cls, qos: int, arguments: Table) -> Subscription:
        """Rebuild a subscription from the arguments of its binding, ignoring invalid options."""
        options = arguments.get(OPTIONS)
        if not isinstance(options, dict):
            return cls(qos, arguments=arguments)
        handling, identifier = options.get("retain-handling"), options.get("id")
        return cls(
            qos,
            options.get("no-local") is True,
            options.get("retain-as-published") is True,
            handling if isinstance(handling, int) else 0,
            identifier if isinstance(identifier, int) and 0 < identifier <= MAX_VARINT else None,
            arguments,
        )


class Subscriptions:
    """A session's subscriptions by topic filter. Before MQTT 5, stored options are ignored."""

    def __init__(self, is_5: bool) -> None:
        self._is_5 = is_5
        self.by_filter: dict[str, Subscription] = {}
        self.with_options: set[str] = set()
        """The filters whose subscription options require inspecting each message."""
        self.no_local: set[str] = set()
        self.shapes: Counter[Shape] = Counter()
        """The number of filters of each shape. Thousands of filters usually share a few."""
        self.sizes = [0, 0]
        """The estimated memory of the subscriptions in bytes, by QoS."""
        self._levels = 0

    def check_limits(self, topic_filter: str) -> None:
        """Raise `MQTTError` if a new subscription would exceed one of the session's limits."""
        shape = shape_of(topic_filter)
        if len(self.by_filter) >= MAX_SUBSCRIPTIONS:
            limit = f"{MAX_SUBSCRIPTIONS} subscriptions"
        elif self._levels + len(shape) > MAX_LEVELS:
            limit = f"{MAX_LEVELS} levels in all its topic filters"
        elif len(self.shapes) >= MAX_SHAPES and shape not in self.shapes:
            limit = f"{MAX_SHAPES} different wildcard layouts in its topic filters"
        else:
            return
        raise MQTTError(Reason.QUOTA_EXCEEDED, f"a session may have at most {limit}")

    def add(self, topic_filter: str, subscription: Subscription) -> None:
        """Add a subscription, replacing any other with the same filter."""
        if topic_filter in self.by_filter:
            self.remove(topic_filter)
        self.by_filter[topic_filter] = subscription
        self._count(topic_filter, subscription, 1)
        if self._is_5 and subscription.has_options:
            self.with_options.add(topic_filter)
            if subscription.no_local:
                self.no_local.add(topic_filter)

    def remove(self, topic_filter: str) -> None:
        """Remove an existing subscription."""
        self._count(topic_filter, self.by_filter.pop(topic_filter), -1)
        self.with_options.discard(topic_filter)
        self.no_local.discard(topic_filter)

    def _count(self, topic_filter: str, subscription: Subscription, change: int) -> None:
        shape = shape_of(topic_filter)
        self.shapes[shape] += change
        if not self.shapes[shape]:
            del self.shapes[shape]
        self._levels += change * len(shape)
        self.sizes[subscription.qos] += change * (BINDING_BYTES + LEVEL_BYTES * len(shape))

    def matching(self, topic: str, qos: int) -> list[Subscription]:
        """Return the subscriptions of one QoS that match a topic, in O(number of shapes)."""
        found = map(self.by_filter.get, filters_for(topic, self.shapes))
        return [each for each in found if each is not None and each.qos == qos]
