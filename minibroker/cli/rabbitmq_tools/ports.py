"""Replaces automatic ports with the bound ones, so that a restart opens the same addresses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from ...server.sockets import Listener

HTTP_PROTOCOLS = {
    "management": ("http", "https"),
    "metrics": ("http/prometheus", "https/prometheus"),
}


def with_bound_ports(values: Mapping[str, Any], listeners: list[Listener]) -> dict[str, Any]:
    """Return the options of `serve` with the ports of these listeners, in the order of opening."""
    result = dict(values)
    ports = [values["port"], *(each.get("port") for each in values["listen"])]
    result["port"], *others = _fill(ports, listeners, "amqp")
    result["listen"] = _with_ports(values["listen"], others)
    addresses, tables = values["mqtt"], values["mqtt-listen"]
    ports = [*(port for _, port in addresses), *(each.get("port") for each in tables)]
    ports = _fill(ports, listeners, "mqtt")
    result["mqtt"] = [(host, port) for (host, _), port in zip(addresses, ports, strict=False)]
    result["mqtt-listen"] = _with_ports(tables, ports[len(addresses) :])
    bound = {each.protocol: each.port for each in listeners}
    for name, (plain, secure) in HTTP_PROTOCOLS.items():
        is_on = plain in bound and values[name] is not False
        result[name] = is_on and ((values[name] or [values["host"]])[0], bound[plain])
        if secure in bound and (table := values[f"{name}-tls"]) is not None:
            result[f"{name}-tls"] = {**table, "port": bound[secure]}
    return result


def _fill(ports: list[Any], listeners: Iterable[Listener], protocol: str) -> list[Any]:
    bound = dict.fromkeys(each.port for each in listeners if each.protocol.startswith(protocol))
    automatic = (port for port in bound if port and port not in ports)
    return [next(automatic, 0) if port == 0 else port for port in ports]


def _with_ports(tables: list[dict[str, Any]], ports: list[Any]) -> list[dict[str, Any]]:
    pairs = zip(tables, ports, strict=True)
    return [table if port is None else {**table, "port": port} for table, port in pairs]
