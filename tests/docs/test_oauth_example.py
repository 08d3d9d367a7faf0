"""Runs the OAuth program in docs/urls.md with a local token endpoint.

`tests/interop/test_oauth.py` also runs it on RabbitMQ, which verifies the token.
"""

from __future__ import annotations

import json
import os
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest import mock

import pytest

from minibroker import Broker
from minibroker_client import Connection

from ..client.tokens import jwt
from ..support.waiting import TIMEOUT
from .manual import example

PAGE = "docs/urls.md"
CREDENTIALS = f"Basic {b64encode(b'shop:client-secret').decode()}"


def run_example(url, token):
    """Run the example on the broker at `url`, with an endpoint that issues `token` once."""
    pytest.importorskip("httpx")

    class TokenEndpoint(BaseHTTPRequestHandler):
        def do_POST(self):
            form = self.rfile.read(int(self.headers["Content-Length"]))
            request = form, self.headers["Authorization"]
            is_valid = request == (b"grant_type=client_credentials", CREDENTIALS)
            self.send_response(200 if is_valid else 401)
            self.end_headers()
            self.wfile.write(json.dumps({"access_token": token}).encode())

    with (
        HTTPServer(("127.0.0.1", 0), TokenEndpoint) as endpoint,
        ThreadPoolExecutor(1) as thread,
        mock.patch.dict(os.environ, no_proxy="127.0.0.1"),
    ):
        program = (
            example(PAGE, "fetch_token")
            .replace("https://example.com", f"http://127.0.0.1:{endpoint.server_port}")
            .replace("amqps://rabbit.example.com", url)
        )
        assert program.count("://") == program.count("://127.0.0.1:") == 2
        endpoint.timeout = TIMEOUT
        thread.submit(endpoint.handle_request)
        exec(compile(program, PAGE, "exec"), {"__name__": "__main__"})


@pytest.mark.integration
def test_the_example_logs_in_with_the_fetched_token():
    token = jwt(sub="shop")
    with Broker() as broker, broker.listen(port=0) as server:
        broker.add_user("guest", password=token)
        broker.set_permissions("guest")
        run_example(f"amqp://127.0.0.1:{server.port}", token)
        with Connection(f"amqp://127.0.0.1:{server.port}", password=token) as connection:
            assert connection.SimpleQueue("orders").get(timeout=TIMEOUT).payload == {"order": 7}
