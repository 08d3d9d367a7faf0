"""Converts an address to libpq's connection parameters.

An omitted host, port, user, password or database is not passed, so that libpq's environment
variables, service file and password file apply.
Source: PostgreSQL manual, "Connection Strings" and "SSL Support".
"""

from __future__ import annotations

import math
import os
import re
import ssl
from typing import Any
from urllib.parse import parse_qsl, unquote

from minibroker.common.advice import did_you_mean
from minibroker.common.text_values import BOOLEANS

from ...settings.queries import options_for_urls
from ...transport.base import Address
from ..core.shared import import_optional, tls_options

DEFAULT_CONNECT_TIMEOUT = 30
DEFAULTS = {
    "client_encoding": "UTF8",
    "fallback_application_name": "minibroker",
    # The operating system's default of two hours exceeds the idle timeout of NAT gateways.
    "keepalives_idle": "60",
}
SQLALCHEMY_PARAMETERS = frozenset({
    "async_fallback", "autocommit", "command_timeout", "plugin", "plugins",
    "prepared_statement_cache_size",
})  # fmt: skip
"""The parameters that configure only the application's SQLAlchemy engine, and are ignored."""


def libpq_parameters(address: Address) -> dict[str, Any]:
    """Return the arguments of `psycopg.connect`. Raises `ValueError` for an unknown parameter."""
    hosts, ports = _split_hosts(address)
    parts = {
        "host": hosts, "port": ports, "user": address.userid, "password": address.password,
        "dbname": address.virtual_host.removeprefix("/"),
        "connect_timeout": math.ceil(address.connect_timeout or DEFAULT_CONNECT_TIMEOUT),
    }  # fmt: skip
    given = {name: value for name, value in parts.items() if value}
    in_url = _query_parameters(address)
    return DEFAULTS | given | in_url | _tls_parameters(address, in_url)


def _split_hosts(address: Address) -> tuple[str, str]:
    """Split `a:1,[::1]:2` into libpq's two comma-separated lists."""
    if "," not in (address.hostname or ""):
        return address.hostname or "", str(address.port or "")
    hosts, ports = [], []
    for each in str(address.hostname).split(","):
        host, _, port = each[1:].partition("]") if each.startswith("[") else each.partition(":")
        hosts.append(unquote(host))
        ports.append(port.removeprefix(":"))
    return ",".join(hosts), ",".join(ports)


def _query_parameters(address: Address) -> dict[str, str]:
    options = options_for_urls(address.transport)
    pairs, not_for_libpq = parse_qsl(address.query), SQLALCHEMY_PARAMETERS.union(options)
    found = {name: text for name, text in pairs if name not in not_for_libpq}
    found |= _sqlalchemy_hosts(pairs)
    if database := found.pop("database", None):  # asyncpg's name
        found.setdefault("dbname", database)
    if mode := found.pop("ssl", None):  # JDBC has `ssl=true`, and asyncpg `ssl=require`
        found |= _ssl_parameter(mode, found)
    conninfo = import_optional("psycopg", "postgresql").pq.Conninfo
    known = [each.keyword.decode() for each in conninfo.get_defaults()]
    for name in sorted(found.keys() - known):
        hint = did_you_mean(name, [*known, *sorted(not_for_libpq)])
        raise ValueError(
            f"unknown parameter {name!r} in postgresql:// URL: it is neither a transport option "
            f"nor a parameter of the installed libpq{hint}"
        )
    return found


def _ssl_parameter(text: str, others: dict[str, str]) -> dict[str, str]:
    """Convert `?ssl=`. An explicit `sslmode` takes precedence, unless it makes TLS optional."""
    flag, mode = BOOLEANS.get(text.lower()), others.get("sslmode")
    if flag and mode in {"allow", "disable", "prefer"}:
        raise ValueError(f"postgresql:// URL: ssl=true conflicts with sslmode={mode}")
    if flag and not mode:
        return {"sslmode": "verify-full", "sslrootcert": _trusted(others)}
    return {"sslmode": mode or (text if flag is None else "disable")}


def _trusted(in_url: dict[str, str]) -> str:
    """Return the CA certificates that the URL or libpq's variable names, or else the system's."""
    named = in_url.get("sslrootcert") or os.environ.get("PGSSLROOTCERT")
    # The `system` of a libpq from a wheel refers to the machine that built the wheel.
    return named or ssl.get_default_verify_paths().cafile or "system"


def _sqlalchemy_hosts(pairs: list[tuple[str, str]]) -> dict[str, str]:
    """Convert `host=a:1&host=b:2`. Without any port, the last `host` applies, as in libpq."""
    found = [
        match.groups() if (match := re.fullmatch(r"([\w.-]*):(\d+)", text)) else (text, "")
        for name, text in pairs
        if name == "host"
    ]
    if not any(port for _, port in found):
        return {}
    if "port" in dict(pairs):
        raise ValueError("postgresql:// URL: use either host=a:1&host=b:2 or host=a,b&port=1,2")
    hosts, ports = zip(*found, strict=True)
    return {"host": ",".join(hosts), "port": ",".join(ports)}


def _tls_parameters(address: Address, in_url: dict[str, str]) -> dict[str, str]:
    """Convert the `ssl` argument, which verifies the server as it does on every transport."""
    if not address.ssl:
        return {}
    given = tls_options(address)
    named = {"sslcert": "certfile", "sslkey": "keyfile", "sslpassword": "password"}
    found = {name: given[key] for name, key in named.items() if given.get(key)}
    if "sslcert" in found:
        found.setdefault("sslkey", found["sslcert"])
    if given.get("cert_reqs") == ssl.CERT_NONE:
        return found | {"sslmode": "require"}
    trusted = given.get("ca_certs") or _trusted(in_url)
    mode = "verify-ca" if given.get("check_hostname") is False else "verify-full"
    return found | {"sslmode": mode, "sslrootcert": trusted}
