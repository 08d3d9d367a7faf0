"""Creation of redis-py clients for a host and port, a Unix socket, or Sentinel.

In a cluster, all keys with the same prefix are in one slot, because the scripts use several keys at
once. They are therefore on one server, and the driver connects to that server directly. Source:
redis.io, "Redis cluster specification".
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from ...transport.base import Address
from ...transport.dialling import tls_files
from ..core.driver import DriverError
from .errors import is_denied, is_full, moved_to, rejects_all_writes

PORT = 6379
SENTINEL_PORT = 26379
SOCKET_TIMEOUT = 10


def create_client(redis: Any, address: Address, reply_timeout: float | None = None) -> Any:
    """Create a client for `address` that is not connected yet. `redis` is the redis-py module.

    With `sentinel://`, the client asks Sentinel for the current master each time it connects. The
    options are `master_name` (optional if Sentinel monitors only one master), `sentinel_kwargs` and
    `min_other_sentinels`. `reply_timeout` replaces `SOCKET_TIMEOUT`.

    Raises:
        DriverError: Sentinel could not be reached to look up the master's name.
    """
    host = address.hostname or "localhost"
    settings = {
        "db": database_number(address.virtual_host),
        "username": address.userid,
        "password": address.password,
        "socket_timeout": reply_timeout or SOCKET_TIMEOUT,
        # Retries are controlled by the MiniBroker client's options. A put must not run twice.
        "retry": redis.retry.Retry(redis.backoff.NoBackoff(), 0),
    }
    if host.startswith("/"):
        return redis.Redis(unix_socket_path=host, **settings)
    settings |= {"socket_connect_timeout": address.connect_timeout, **_ssl(address)}
    if address.transport == "sentinel":
        return _sentinel_client(redis, address, settings)
    return redis.Redis(host=host, port=address.port or PORT, **settings)


def server_properties(redis: Any, client: Any) -> dict[str, Any]:
    """Return the reply to HELLO, which no ACL forbids. It has the server's `mode` and `role`."""
    try:
        reply = client.execute_command("HELLO")
    except redis.ResponseError:  # some Redis-compatible servers lack HELLO
        return {}
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=False)
    return {_decoded(name): _decoded(value) for name, value in pairs}


def _decoded(value: Any) -> Any:
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def check_writable(redis: Any, client: Any, topology_key: str, role: str | None) -> None:
    """Raise an error if the server rejects all writes. A full server passes: it can be drained.

    A replica may be writable and a master may not, so this tries writes that change nothing. The
    role decides only if the user may run neither of them.
    """
    # No topology entry has an empty key, and the ID 0-0 is invalid.
    for command in (("HDEL", topology_key, ""), ("XADD", topology_key, "0-0", "", "")):
        try:
            client.execute_command(*command)
        except redis.ResponseError as error:
            if rejects_all_writes(error):
                raise
            if is_denied(error) or is_full(error):
                continue
        return
    if role == "replica":
        raise DriverError("Redis: the server is a replica")


def with_hash_tag(prefix: str) -> str:
    """Return `prefix` unchanged if it has a hash tag, otherwise wrapped in braces."""
    if re.match(r"[^{]*\{[^}]+\}", prefix):
        return prefix
    return f"{{{prefix or 'minibroker'}}}"


def slot_owner(redis: Any, client: Any, key: str, address: Address) -> Address:
    """Return the address of the cluster node that owns `key`. `client` can be on any node."""
    try:
        client.get(key)
    except redis.exceptions.ResponseError as error:
        if (moved := moved_to(error)) is None:
            raise
        host, port = moved
        return replace(address, hostname=host or address.hostname, port=port)
    return address


def _sentinel_client(redis: Any, address: Address, settings: dict[str, Any]) -> Any:
    options = address.options
    sentinel_kwargs = {
        "socket_timeout": settings["socket_timeout"],
        "socket_connect_timeout": address.connect_timeout,
        **(options.get("sentinel_kwargs") or {}),
    }
    sentinel = redis.sentinel.Sentinel(
        [(address.hostname or "localhost", address.port or SENTINEL_PORT)],
        int(options.get("min_other_sentinels") or 0),
        sentinel_kwargs,
        **settings,
    )
    name = options.get("master_name")
    if name is None:
        try:
            names = sorted(sentinel.sentinels[0].sentinel_masters())
        except (redis.RedisError, OSError) as error:
            raise DriverError(f"Redis Sentinel: {error}") from error
        if len(names) != 1:
            raise ValueError(
                f"this Sentinel monitors {', '.join(names) or 'no master'}: select a master with "
                "transport_options={'master_name': ...}"
            )
        (name,) = names
    return sentinel.master_for(name)


def database_number(virtual_host: str) -> int:
    """Parse the database number from a URL's virtual host."""
    name = virtual_host.strip("/")
    if not name:
        return 0
    if not name.isdecimal():
        raise ValueError(
            "the path of a redis:// URL must be a database number, as in "
            f"redis://localhost/0, not {name!r}"
        )
    return int(name)


def _ssl(address: Address) -> dict[str, Any]:
    if not address.ssl and address.transport not in {"rediss", "valkeys"}:
        return {}
    given = address.ssl if not isinstance(address.ssl, bool) else {}
    options = {name.removeprefix("ssl_"): value for name, value in given.items()}
    options.update(tls_files(options))
    return {"ssl": True, **{f"ssl_{name}": value for name, value in options.items()}}
