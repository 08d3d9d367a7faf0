"""Temporary virtual hosts, which isolate concurrent tests on the shared RabbitMQ node."""

import json
import secrets
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from ..support.servers.shared import shared_server
from ..support.waiting import TIMEOUT

HEADERS = {
    "Authorization": f"Basic {b64encode(b'guest:guest').decode()}",
    "Content-Type": "application/json",
}


@contextmanager
def rabbitmq_vhost() -> Iterator[str]:
    """Yield the AMQP URL of a new virtual host, and delete the virtual host afterwards."""
    server = shared_server("rabbitmq-with-plugins")
    name = f"client-{secrets.token_hex(6)}"
    _request(server, "PUT", f"vhosts/{name}")
    try:
        _request(server, "PUT", f"permissions/{name}/guest", configure=".*", write=".*", read=".*")
        yield f"{server.url}/{name}"
    finally:
        _request(server, "DELETE", f"vhosts/{name}")


def _request(server, method, path, **body):
    with closing(HTTPConnection(server.host, server.api_port, timeout=TIMEOUT)) as connection:
        connection.request(method, f"/api/{path}", json.dumps(body) if body else None, HEADERS)
        with connection.getresponse() as response:
            assert response.status in {201, 204}, f"{method} {path}: {response.read()}"
