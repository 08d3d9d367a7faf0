"""A broker as the one node of a RabbitMQ cluster: its names, and how fast its numbers change."""

from __future__ import annotations

import platform
import socket
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from typing import TYPE_CHECKING, TypeVar
from uuid import NAMESPACE_DNS, uuid5

from ..model.counts import Counts
from .rates import History, Rates
from .to_json import LEFT_OUT, Fields, Row

if TYPE_CHECKING:
    from ..broker.broker import Broker

T = TypeVar("T")


class Node:
    """What all requests to one broker share."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        self.history = History(broker)
        self.rates = Rates()
        self.name = f"rabbit@{socket.gethostname().partition('.')[0]}"
        """Health checks build this name from that of the machine."""
        self.python = f"{platform.python_implementation()} {platform.python_version()}"
        """It stands where RabbitMQ says which Erlang it has."""

    @property
    def cluster_name(self) -> str:
        """The name that an administrator gave, or that of the node."""
        return self._parameter("cluster_name", self.name)

    @property
    def cluster_id(self) -> str:
        """A name that nobody chooses: another one for each directory, and for each broker without
        any. An administrator may have brought that of a RabbitMQ.
        """
        own = uuid5(NAMESPACE_DNS, f"{self.name} {self.broker.directory or self.broker.since}")
        return self._parameter("internal_cluster_id", f"rabbitmq-cluster-id-{own}")

    def _parameter(self, name: str, default: str) -> str:
        found = self.broker.parameters("", vhost=None).get(("", name))
        return found if isinstance(found, str) else default

    def contexts(self) -> list[Row]:
        """Where this API is, besides other programs that it is mounted in."""
        return [
            {
                "node": self.name,
                "description": "RabbitMQ Management",
                "path": "/",
                "protocol": "http",
                "ip": each.address,
                "port": str(each.port),
                "ssl_opts": [],
            }
            for each in self.broker.listeners
            if each.protocol == "http"
        ]

    def with_rates(
        self, identity: Callable[[T], Hashable], numbers: Mapping[str, Callable[[T], int]]
    ) -> Fields[T]:
        """Fields for these numbers, each followed by `…_details` with its rate.

        `identity` tells a thing from all others in the broker, from one request to the next.
        """

        def details(name: str, thing: T) -> object:
            number = numbers[name](thing)
            if number is LEFT_OUT:
                return LEFT_OUT
            return self.rates.details((identity(thing), name), number)

        fields: dict[str, Callable[[T], object]] = {}
        for name, get in numbers.items():
            fields |= {name: get, f"{name}_details": partial(details, name)}
        return fields

    def message_stats(self, identity: Hashable, counts: Counts, none: object = LEFT_OUT) -> object:
        """What happened to messages, with rates; `none` where nothing ever did."""
        return self.rates.of((identity, "stats"), counts) if any(counts.values()) else none
