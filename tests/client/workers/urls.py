"""Each kind of URL that jobs can be sent to."""

import secrets
from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker.testing import TestBroker

from ...support.servers.shared import rabbitmq_vhost, shared_server
from ..backends.namespaces import KINDS, url_of

SHARED = pytest.param("shared", marks=pytest.mark.integration)
BROKER_URLS = ["file", SHARED, "object", "memory", "minibroker", "amqp", "amqp in memory"]
LISTING_URLS = [*BROKER_URLS, "kit", "postgresql"]
"""The kinds that list and change jobs."""
BACKEND_URLS = [each for each in KINDS if each not in {"valkey", "ministack"}]
"""One kind for each driver."""


@pytest.fixture(name="url")
def job_url(request, tmp_path):
    """Return a URL. A data directory is `tmp_path / "data"`.

    The broker is empty, but a backend other than PostgreSQL also needs the option `prefix`.
    """
    kind, data, name = request.param, tmp_path / "data", f"t{secrets.token_hex(6)}"
    with ExitStack() as stack:
        if kind in {"file", "shared"}:
            yield data.as_uri() + ("?shared=true" if kind == "shared" else "")
        elif kind == "memory":
            yield f"memory://{name}"
        elif kind == "kit":
            yield stack.enter_context(TestBroker(strict=True, expected_errors=BaseException)).url
        elif kind == "rabbitmq":
            yield stack.enter_context(rabbitmq_vhost())
        elif kind == "postgresql":
            url = url_of(shared_server(kind))
            yield f"{url}{'&' if '?' in url else '?'}prefix={name}"
        elif kind in KINDS:
            yield url_of(shared_server(kind))
        elif kind == "amqp in memory":
            yield stack.enter_context(Broker()).listen("127.0.0.1").url
        else:
            broker = stack.enter_context(Broker(data=data, fsync="never"))
            server = None if kind == "object" else broker.listen("127.0.0.1")
            yield server.url.replace("amqp", kind) if server else broker


def on_listing_urls(test):
    """Run a test on each URL that has job calls."""
    return pytest.mark.integration(
        pytest.mark.parametrize("url", LISTING_URLS, indirect=True)(test)
    )
