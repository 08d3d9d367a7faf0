"""An empty broker of each kind, with default settings, and the URL that reaches it."""

import secrets
from contextlib import ExitStack, contextmanager
from urllib.parse import urlsplit

from minibroker import Broker
from minibroker_client import Connection

from ..client.backends.namespaces import url_of
from ..client.workers.urls import BACKEND_URLS
from ..support.servers.shared import rabbitmq_vhost, shared_server
from ..support.waiting import TIMEOUT

DIRECTORIES = ["file", "shared"]
OWN_SERVERS = ["minibroker", "amqp"]
SERVERS = [*OWN_SERVERS, "rabbitmq"]
GROUPS = {
    "In memory": ["memory"],
    "Data directory": DIRECTORIES,
    "Server": SERVERS,
    "Backend": BACKEND_URLS,
}
"""The kinds of URL for which docs/guarantees.md holds, grouped by their implementation."""
KINDS = [kind for kinds in GROUPS.values() for kind in kinds]


def with_options(url, **options):
    query = "&".join(f"{name}={value}" for name, value in options.items())
    return f"{url}{'&' if '?' in url else '?'}{query}"


def backend_url(server):
    """Return the URL of a new namespace on a backend's server."""
    url, name = url_of(server), f"t{secrets.token_hex(6)}"
    if server.kind in {"redis", "postgresql"}:
        return with_options(url, prefix=name)
    return urlsplit(url)._replace(path=f"/{name}").geturl()


@contextmanager
def open_broker(kind, data):
    """Yield a URL. MiniBroker runs in this process, and stores its messages in `data`."""
    with ExitStack() as stack:
        if kind == "memory":
            url = f"memory://t{secrets.token_hex(6)}"
            stack.enter_context(Connection(url)).connect()  # or its empty queues would be deleted
            yield url
        elif kind == "file":
            yield data.as_uri()
        elif kind == "shared":
            stack.enter_context(Broker(data=data)).share()
            yield with_options(data.as_uri(), shared="true")
        elif kind in OWN_SERVERS:
            yield stack.enter_context(Broker(data=data)).listen().url.replace("amqp", kind)
        elif kind == "rabbitmq":
            yield stack.enter_context(rabbitmq_vhost())
        else:
            yield backend_url(shared_server(kind))


def receive(url, expected, queue="q"):
    """Wait for the expected bodies, and return the set of all bodies that the queue had."""
    found = set()
    with Connection(url) as connection, connection.SimpleQueue(queue) as simple:
        while not found >= expected or simple.qsize():
            message = simple.get(timeout=TIMEOUT)
            found.add(message.payload)
            message.ack()
    return found
