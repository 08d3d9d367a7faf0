"""Logging in: what a client sends for a mechanism, and who it is then.

Source: RabbitMQ documentation, "Authentication, Authorisation, Access Control"; RabbitMQ's
`rabbit_auth_mechanism_plain`, `rabbit_auth_mechanism_amqplain`, `rabbit_auth_mechanism_ssl` for
what is sent, RFC 4616 for PLAIN.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ..errors import AccessRefused, CommandInvalid, SyntaxInvalid
from ..model.users import Users
from ..wire.amqp import decode_table


class LoginRefused(AccessRefused):
    """403: nobody may log in like that. What the client is told does not say why; `reason` does."""

    def __init__(self, mechanism: str, user: str, reason: str) -> None:
        super().__init__(
            f"Login was refused using authentication mechanism {mechanism}. "
            "For details see the broker logfile."
        )
        self.user = user
        self.reason = reason
        """For the log of the server; never the password."""


@dataclass(slots=True)
class Peer:
    """Who is at the other end of a socket, as far as the socket knows."""

    loopback: bool
    """Whether it is on this machine."""
    certificate: Mapping[str, object] | None = None
    """Its certificate, if it has one that was checked, as `SSLSocket.getpeercert` gives it."""
    address: tuple[str, int] | None = None
    """Its host and port, and then ours; None for a Unix socket."""
    own_address: tuple[str, int] | None = None
    cipher: tuple[str, str, int] | None = None
    """With TLS: what encrypts, the version and bits, as `SSLSocket.cipher` gives them."""
    protocol: str = "amqp091"
    """What it speaks, in the word that RabbitMQ's metrics have for it."""
    mechanism: str = ""
    """By which it logged in."""
    received: int = 0
    """Bytes that came from it, how often something did, and the same of what went there."""
    reads: int = 0
    sent: int = 0
    writes: int = 0

    def __str__(self) -> str:
        if self.address is None or self.own_address is None:
            return "unix"
        return " -> ".join(f"{host}:{port}" for host, port in (self.address, self.own_address))


def mechanisms(peer: Peer, anonymous: str = "") -> str:
    """The mechanisms that are offered, as AMQP lists them; `anonymous` as for `authenticate`."""
    others = (" EXTERNAL" if peer.certificate else "") + (" ANONYMOUS" if anonymous else "")
    return "PLAIN AMQPLAIN" + others


def authenticate(
    mechanism: str, response: bytes, users: Users, peer: Peer, anonymous: str = ""
) -> str:
    """Who logs in. Raises LoginRefused, and CommandInvalid for an unknown mechanism.

    `anonymous` is the user that everybody is who does not say more; empty: nobody may do that.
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
        if not users.knows(name):
            raise LoginRefused(mechanism, name, "there is no such user for anonymous clients")
    elif mechanism == "EXTERNAL" and peer.certificate:
        name = _common_name(peer.certificate) or ""
        if not name or not users.knows(name):
            raise LoginRefused(mechanism, name, "no user has the name in the certificate")
    elif (read := _READERS.get(mechanism)) is not None:
        said = read(response)
        if said is None:
            raise LoginRefused(mechanism, "", "the response cannot be read")
        name, password = said
        if not users.verify(name, password):
            raise LoginRefused(mechanism, name, _why_not(users, name))
    else:
        raise CommandInvalid(f"unknown authentication mechanism '{mechanism}'")
    if name in users.loopback and not peer.loopback:
        raise LoginRefused(mechanism, name, "it can only connect from this machine")
    return name


def _why_not(users: Users, name: str) -> str:
    if not users.knows(name):
        return "no such user"
    if name in users.by_name and users.by_name[name].password is None:
        return (
            f"the user has no password: `--user {name}:PASSWORD` of minibroker serve, or "
            "Broker.change_password, gives one"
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
    """A field table without its length in front, with LOGIN and PASSWORD."""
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
    """The common name of a certificate's subject; None without one, or with several."""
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
