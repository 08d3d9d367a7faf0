"""Presents a broker as the only node of a RabbitMQ cluster, with its names and rates."""

from __future__ import annotations

import platform
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from uuid import NAMESPACE_DNS, uuid4, uuid5

from ..core.broker import CoreBroker
from ..model.statistics import Counts
from ..server.node_name import node_name
from ..server.settings import ServerSettings
from .rates import Rates
from .samples import Samples
from .to_json import OMITTED, Fields, Row


class Node:
    """The state shared by all HTTP requests to one broker."""

    def __init__(self, broker: CoreBroker, settings: ServerSettings | None = None) -> None:
        self.broker = broker
        self.settings = settings or ServerSettings()
        self.auth_backends = self.settings.management_auth_backends or self.settings.auth_backends
        self.samples = Samples(broker)
        self.rates = Rates()
        self.name = node_name()
        self.instance = uuid4().hex
        """Identifies this run of the broker, so that a client can detect a restart."""
        self.python = f"{platform.python_implementation()} {platform.python_version()}"
        """The Python version, reported in place of RabbitMQ's Erlang version."""

    @property
    def cluster_name(self) -> str:
        """The cluster name set by an administrator, or else the node name."""
        return self._parameter("cluster_name", self.name)

    @property
    def cluster_id(self) -> str:
        """A generated ID, unique to each data directory or in-memory broker.

        An ID imported from RabbitMQ takes precedence.
        """
        own = uuid5(NAMESPACE_DNS, f"{self.name} {self.broker.directory or self.broker.started_at}")
        return self._parameter("internal_cluster_id", f"rabbitmq-cluster-id-{own}")

    def _parameter(self, name: str, default: str) -> str:
        found = self.broker.parameters("", vhost=None).get(("", name))
        return found if isinstance(found, str) else default

    def contexts(self) -> list[Row]:
        """Return the broker's HTTP API listeners, without applications that mount the API."""
        return [
            {
                "node": self.name,
                "description": "RabbitMQ Management",
                "path": "/",
                "protocol": each.protocol,
                "ip": each.address,
                "port": str(each.port),
                "ssl_opts": [],
            }
            for each in self.broker._listeners
            if each.protocol in {"http", "https"}
        ]

    def with_rates[T](
        self, identity: Callable[[T], Hashable], numbers: Mapping[str, Callable[[T], int]]
    ) -> Fields[T]:
        """Return fields for the given counters, each followed by a `…_details` field with its rate.

        `identity` returns a key that identifies an object within the broker across requests.
        """

        def details(name: str, thing: T) -> object:
            number = numbers[name](thing)
            if number is OMITTED:
                return OMITTED
            return self.rates.details((identity(thing), name), number)

        fields: dict[str, Callable[[T], object]] = {}
        for name, get in numbers.items():
            fields |= {name: get, f"{name}_details": partial(details, name)}
        return fields

    def message_stats(self, identity: Hashable, counts: Counts, none: object = OMITTED) -> object:
        """Return the message counters with their rates, or `none` if all counters are zero."""
        return self.rates.of((identity, "stats"), counts) if any(counts.values()) else none
