"""Derives a user name from a client certificate, as RabbitMQ's `ssl_cert_login_from` does.

Source: RabbitMQ documentation, "Access Control"; RFC 4514 for distinguished names.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

NAME_SOURCE = re.compile(r"common_name|distinguished_name|(dns|email|uri)(:[0-9]{1,4})?")
"""The parts of a certificate that can name a user. The number selects an alternative name."""
ATTRIBUTES = {
    "commonName": "CN", "countryName": "C", "domainComponent": "DC",
    "emailAddress": "EMAILADDRESS", "generationQualifier": "GENERATIONQUALIFIER",
    "givenName": "GIVENNAME", "initials": "INITIALS", "localityName": "L",
    "organizationName": "O", "organizationalUnitName": "OU", "postalCode": "2.5.4.17",
    "pseudonym": "PSEUDONYM", "serialNumber": "SERIALNUMBER", "stateOrProvinceName": "ST",
    "streetAddress": "2.5.4.9", "surname": "SN", "title": "TITLE", "userId": "UID",
}  # fmt: skip
"""RabbitMQ's spelling of each attribute type in a distinguished name."""
_SPECIAL = re.compile(rb'["+,;<>\\]|\A[ #]| \Z')
_UNPRINTABLE = re.compile(rb"[^ -}]")


def user_name(certificate: Mapping[str, Any], source: str) -> str:
    """Return the user name in a certificate, or an empty string if it has none.

    Args:
        certificate: The result of `SSLSocket.getpeercert`.
        source: The part of the certificate to use, which matches `NAME_SOURCE`.
    """
    subject: Sequence[Sequence[tuple[str, str]]] = certificate.get("subject", ())
    if source == "distinguished_name":
        return ",".join("+".join(_attribute(*each) for each in part) for part in reversed(subject))
    if source == "common_name":
        names = [value for part in subject for key, value in part if key == "commonName"]
        return str(names[0]) if len(names) == 1 else ""
    kind, _, index = source.partition(":")
    names = [value for key, value in certificate.get("subjectAltName", ()) if key.lower() == kind]
    return str(next(iter(names[int(index or 0) :]), ""))


def _attribute(key: str, value: str) -> str:
    escaped = _SPECIAL.sub(rb"\\\g<0>", value.encode())
    escaped = _UNPRINTABLE.sub(lambda byte: b"\\%02X" % byte[0][0], escaped)
    return f"{ATTRIBUTES.get(key, key)}={escaped.decode()}"
