"""SASL authentication: parses each mechanism's response and identifies the user.

Source: RabbitMQ documentation, "Authentication, Authorisation, Access Control"; RabbitMQ's
`rabbit_auth_mechanism_plain`, `rabbit_auth_mechanism_amqplain` and `rabbit_auth_mechanism_ssl` for
the formats; RFC 4616 for PLAIN.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ..errors import AccessRefused, CommandInvalid, SyntaxInvalid
from ..model.users import Users
from ..wire.amqp import decode_table


class LoginRefused(AccessRefused):
    """Authentication failed (403). The reply text is generic; `reason` has the details."""

    def __init__(self, mechanism: str, user: str, reason: str) -> None:
        super().__init__(
            f"Login was refused using authentication mechanism {mechanism}. "
            "For details see the broker logfile."
        )
        self.user = user
        self.reason = reason
        """The cause, for the server log. It never contains the password."""


@dataclass(slots=True)
class Peer:
    """Socket-level information and traffic counters for one client."""

    loopback: bool
    """Whether the client connected from this machine."""
    certificate: Mapping[str, object] | None = None
    """The verified client certificate, if any, as returned by `SSLSocket.getpeercert`."""
    address: tuple[str, int] | None = None
    """The client's host and port (`own_address` is the server's); `None` for a Unix socket."""
    own_address: tuple[str, int] | None = None
    cipher: tuple[str, str, int] | None = None
    """The TLS cipher name, protocol version and key bits, as returned by `SSLSocket.cipher`."""
    protocol: str = "amqp091"
    """The client's protocol, as labelled in RabbitMQ's metrics."""
    mechanism: str = ""
    """The SASL mechanism that the client authenticated with."""
    received: int = 0
    """Bytes received. `reads`, `sent` and `writes` count reads, bytes sent and writes."""
    reads: int = 0
    sent: int = 0
    writes: int = 0

    def __str__(self) -> str:
        if self.address is None or self.own_address is None:
            return "unix"
        return " -> ".join(f"{host}:{port}" for host, port in (self.address, self.own_address))


def mechanisms(peer: Peer, anonymous: str = "") -> str:
    """Return the offered SASL mechanisms, separated by spaces.

    See `authenticate` for `anonymous`.
    """
    others = (" EXTERNAL" if peer.certificate else "") + (" ANONYMOUS" if anonymous else "")
    return "PLAIN AMQPLAIN" + others


def authenticate(
    mechanism: str, response: bytes, users: Users, peer: Peer, anonymous: str = ""
) -> str:
    """Verify a SASL response, count the attempt, and return the user name.

    `anonymous` is the user for the ANONYMOUS mechanism; an empty string disables it. Raises
    `LoginRefused`, or `CommandInvalid` for an unknown mechanism.
    """
    try:
        name = _verified_user(mechanism, response, users, peer, anonymous)
    except (LoginRefused, CommandInvalid):
        users.attempts[peer.protocol, False] += 1
        raise
    users.attempts[peer.protocol, True] += 1
    peer.mechanism = mechanism
    return name


def _verified_user(
    mechanism: str, response: bytes, users: Users, peer: Peer, anonymous: str
) -> str:
    if mechanism == "ANONYMOUS" and anonymous:
        name = anonymous
        if not users.exists(name):
            raise LoginRefused(mechanism, name, "the user for anonymous logins does not exist")
    elif mechanism == "EXTERNAL" and peer.certificate:
        name = _common_name(peer.certificate) or ""
        if not name or not users.exists(name):
            raise LoginRefused(
                mechanism, name, "the certificate's common name does not match any user"
            )
    elif (read := _READERS.get(mechanism)) is not None:
        credentials = read(response)
        if credentials is None:
            raise LoginRefused(mechanism, "", "malformed SASL response")
        name, password = credentials
        if not users.verify(name, password):
            raise LoginRefused(mechanism, name, _failure_reason(users, name))
    else:
        raise CommandInvalid(f"unknown authentication mechanism '{mechanism}'")
    if name in users.loopback and not peer.loopback:
        raise LoginRefused(mechanism, name, "the user can only connect from localhost")
    return name


def _failure_reason(users: Users, name: str) -> str:
    if not users.exists(name):
        return "no such user"
    if name in users.by_name and users.by_name[name].password is None:
        return (
            "the user has no password; set one with `minibroker serve --user "
            f"{name}:PASSWORD` or Broker.change_password"
        )
    return "wrong password"


def _read_plain(response: bytes) -> tuple[str, bytes] | None:
    parts = response.split(b"\x00")
    if len(parts) != 3 or parts[0]:
        return None
    try:
        return parts[1].decode(), parts[2]
    except UnicodeDecodeError:
        return None


def _read_amqplain(response: bytes) -> tuple[str, bytes] | None:
    """Parse an AMQPLAIN response: a LOGIN and PASSWORD table without its length prefix."""
    try:
        table, _ = decode_table(struct.pack(">I", len(response)) + response)
    except SyntaxInvalid:
        return None
    name, password = table.get("LOGIN"), table.get("PASSWORD")
    if isinstance(password, str):
        password = password.encode()
    if not isinstance(name, str) or not isinstance(password, bytes):
        return None
    return name, password


def _common_name(certificate: Mapping[str, object]) -> str | None:
    """Return the common name of a certificate's subject, or `None` unless there is exactly one."""
    subject = certificate.get("subject")
    if not isinstance(subject, tuple):
        return None
    names = [
        value
        for each in subject
        for key, value in each
        if key == "commonName" and isinstance(value, str)
    ]
    return names[0] if len(names) == 1 else None


_READERS: dict[str, Callable[[bytes], tuple[str, bytes] | None]] = {
    "PLAIN": _read_plain,
    "AMQPLAIN": _read_amqplain,
}
