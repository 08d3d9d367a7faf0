"""TLS certificate options are passed on to the backend libraries."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import TYPE_CHECKING, Any

import pytest
import trustme

from minibroker.server.tls import server_context
from minibroker_client.backends.mongodb import MongoDriver
from minibroker_client.backends.mongodb.database import pymongo_tls_options
from minibroker_client.backends.servicebus.clients import create_clients
from minibroker_client.backends.servicebus.links import Azure
from minibroker_client.backends.servicebus.namespace import azure_tls_options
from minibroker_client.backends.sqs import SQSDriver
from minibroker_client.settings.parameters import Parameters

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from minibroker_client.transport.base import Address


@pytest.fixture
def files(tmp_path: Path) -> dict[str, str]:
    authority = trustme.CA()
    names = {name: str(tmp_path / f"{name}.pem") for name in ("ca", "server", "client")}
    authority.cert_pem.write_to_path(names["ca"])
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(names["server"])
    authority.issue_cert("edge-7").private_key_and_cert_chain_pem.write_to_path(names["client"])
    return names


class RecordingHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.server.seen.append(self.connection.getpeercert())  # type: ignore[attr-defined]  # below
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def server(files: dict[str, str]) -> Iterator[Any]:
    """Yield an HTTPS server that requires client certificates and records them in `seen`."""
    https: Any = HTTPServer(("127.0.0.1", 0), RecordingHandler)
    https.seen = []
    tls = server_context(files["server"], files["server"], files["ca"])
    https.socket = tls.wrap_socket(https.socket, server_side=True)
    thread = threading.Thread(target=https.serve_forever, args=(0.01,))
    thread.start()
    yield https
    https.shutdown()
    thread.join()
    https.server_close()


def address(url: str, ssl: Any) -> Address:
    return Parameters(ssl=ssl).with_url(url).address({})


def test_sqs_presents_the_client_certificate_and_trusts_the_ca(
    files: dict[str, str], server: Any
) -> None:
    url = f"sqs://key:secret@127.0.0.1:{server.server_port}/"
    driver = SQSDriver(address(url, {"ca_certs": files["ca"], "certfile": files["client"]}))
    driver.client.list_queues()
    driver.close()
    assert "edge-7" in str(server.seen[0])


def test_mongodb_gets_the_options_under_pymongos_names(files: dict[str, str]) -> None:
    own = {"ca_certs": files["ca"], "certfile": files["client"], "check_hostname": False}
    assert pymongo_tls_options(address("mongodb://h/", own)) == {
        "tlsCAFile": files["ca"], "tlsCertificateKeyFile": files["client"],
        "tlsAllowInvalidHostnames": True,
    }  # fmt: skip
    with pytest.raises(ValueError, match="put the private key in certfile"):
        MongoDriver(address("mongodb://h/", {**own, "keyfile": files["server"]}))


def test_service_bus_gets_the_ca_and_rejects_client_certificates(files: dict[str, str]) -> None:
    url = "azureservicebus://name:key@h/"
    assert azure_tls_options(address(url, {"ca_certs": files["ca"]})) == {
        "connection_verify": files["ca"]
    }
    assert azure_tls_options(address(url, True)) == {}
    with pytest.raises(ValueError, match="does not support client certificates"):
        azure_tls_options(address(url, {"certfile": files["client"]}))


def test_the_service_bus_management_client_gets_the_ca(files: dict[str, str]) -> None:
    tls = {"connection_verify": files["ca"]}
    clients = create_clients(Azure(), address("azureservicebus://name:key@h/", True), True, tls)
    with clients.messaging, clients.management as management:
        assert management._pipeline._transport.connection_config.verify == files["ca"]
