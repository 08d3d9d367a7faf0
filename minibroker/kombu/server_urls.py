"""Checks for URLs that name a server, which Kombu would map to an in-process broker.

`minibroker://host:port` is a server to `minibroker_client`, and `minibroker serve` prints it. Kombu
also passes every `minibroker+anything://` to this transport.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

from ..common.urls import read_url, write_url
from .brokers import Address, brokers
from .conversions import kombu_transport

ALTERNATIVES = (
    "minibroker+file:///path/to/directory for a data directory, or minibroker+memory://name for an "
    "in-process broker"
)


def check_server_url(client: Any, address: Address) -> None:
    """Raise `ValueError` with the right URL if a `kombu.Connection` names a server.

    Tests often change only the scheme of a production URL, so `use` makes any host a broker name.
    """
    scheme, has_prefix, _ = (client.hostname or "").lower().partition("://")
    if has_prefix and scheme != "memory":
        raise ValueError(_prefix_error(scheme))
    if has_prefix or client.transport_cls == "minibroker+memory":
        return
    host, port = client.hostname or "", _port_of(client)
    is_tls = client.transport_cls == "minibrokers"
    url = write_url(
        "amqps" if is_tls else "amqp",
        host or "localhost",
        port,
        "" if address.vhost == "/" else address.vhost,
        client.userid,
        "PASSWORD" if client.password else "",
    )
    advice = f"use {url} for that server, {ALTERNATIVES}"
    if is_tls:
        raise ValueError(f"Kombu cannot connect to a server with minibrokers://: {advice}")
    if brokers.is_overridden(address.name):
        return
    resembles_host = _is_ip_address(host) or "." in host or client.password
    if port or (resembles_host and not brokers.is_exposed(address.name)):
        raise ValueError(f"Kombu cannot connect to a server with minibroker://: {advice}")


def _prefix_error(scheme: str) -> str:
    if scheme.partition("+")[0] in kombu_transport.TRANSPORT_ALIASES:
        server = f"{scheme}://... without the prefix"
    else:
        server = "amqp://host:port/ for a server"
    return f"minibroker+{scheme}:// is not supported by Kombu: use {server}, {ALTERNATIVES}"


def _port_of(client: Any) -> int | None:
    """Return the port. After a failover to a URL without one, Kombu keeps the previous port."""
    urls = [read_url(each) for each in client.alt if each.startswith("minibroker")]
    port: int | None = client.port
    return port if not urls or any(each.port == port for each in urls) else None


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
