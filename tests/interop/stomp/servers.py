"""MiniBroker and RabbitMQ with the same users, and an empty virtual host for each test."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from secrets import token_hex
from urllib.parse import urlsplit

from minibroker import Broker

from ...support.servers.rabbitmq import RabbitMQServer

PERMISSIONS = {"guest": ".*", "limited": "^(own|stomp-subscription-|amq.topic|amq.default)"}
"""The pattern for each user's permissions. A user's password is the same as the name."""
TOPICS = "^own"
"""The routing keys that `limited` may use with `amq.topic`."""
USERS = (*PERMISSIONS, "outsider")


@dataclass(slots=True)
class Target:
    """A virtual host and the ports on which clients reach it."""

    kind: str
    vhost: str
    amqp: int
    mqtt: int
    stomp: int
    web_stomp: int


@contextmanager
def on_minibroker(tls: ssl.SSLContext | None = None) -> Iterator[Target]:
    """Yield a virtual host of a new broker."""
    vhost = f"v{token_hex(4)}"
    with Broker() as broker:
        broker.add_vhost(vhost)
        for user in USERS:
            broker.add_user(user, password=user)
        broker.set_permissions("guest")
        for user, pattern in PERMISSIONS.items():
            broker.set_permissions(user, vhost, configure=pattern, write=pattern, read=pattern)
        broker.set_topic_permissions("limited", vhost, "amq.topic", write=TOPICS, read=TOPICS)
        with broker.listen("127.0.0.1", tls=tls, mqtt=0, stomp=0, web_stomp=0) as server:
            urls = server.url, server.mqtt_url, server.stomp_url, server.web_stomp_url
            yield Target("minibroker", vhost, *(urlsplit(url).port for url in urls))


@contextmanager
def on_rabbitmq(node: RabbitMQServer) -> Iterator[Target]:
    """Yield a temporary virtual host of a running node."""
    vhost = f"v{token_hex(4)}"

    def call(function: str, *arguments: str) -> str:
        return function + "(" + ", ".join(f'<<"{each}">>' for each in (*arguments, "tests")) + ")"

    users = "rabbit_auth_backend_internal:"
    calls = [
        call("rabbit_vhost:add", vhost),
        *("catch " + call(f"{users}add_user", user, user) for user in USERS[1:]),  # may exist
        *(
            call(f"{users}set_permissions", user, vhost, *3 * [pattern])
            for user, pattern in PERMISSIONS.items()
        ),
        call(f"{users}set_topic_permissions", "limited", vhost, "amq.topic", TOPICS, TOPICS),
    ]
    assert node.evaluate(", ".join(calls)) == "{ok, ok}"
    try:
        ports = node.port, node.mqtt_port, node.stomp_port, node.web_stomp_port
        yield Target("rabbitmq", vhost, *ports)
    finally:
        node.evaluate(call("rabbit_vhost:delete", vhost))
