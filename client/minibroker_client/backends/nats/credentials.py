"""NATS authentication: a password, a token, a credentials file or an NKey.

The files are read and checked here, on each connection attempt, because nats-py loops forever on a
credentials file without a JWT and does not report which setting is invalid.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from minibroker.common.userfiles import check_readable, read_text

from ...transport.base import Address
from ..core.shared import import_optional

KEY_OPTIONS = ("user_credentials", "nkeys_seed", "nkeys_seed_str")
"""The transport options that authenticate with a key pair. They have nats-py's names."""
USER_SEED = re.compile(r"SU[A-Z2-7]{56}")
USER_JWT = re.compile(r"BEGIN NATS USER JWT-+\s+([\w.=-]+)")


def login_arguments(address: Address) -> dict[str, Any]:
    """Return the authentication arguments for nats-py's `connect`.

    Raises:
        ImportError: The package nkeys is required but not installed.
        OSError: A file cannot be read.
        ValueError: The options conflict, or a credential is malformed.
    """
    arguments = _key_arguments(address.options)
    if address.userid is not None and address.password is not None:
        arguments |= {"user": address.userid, "password": address.password}
    elif address.userid is not None:
        arguments["token"] = address.userid
    return arguments


def authorization_hint(address: Address) -> str:
    """Return advice for a login that the server has rejected."""
    for name in KEY_OPTIONS:
        if address.options.get(name):
            return f"the server does not accept the credential in the option {name}"
    if address.userid is not None:
        return "check the user and password, or the token, in the URL"
    return f"put a user and password in the URL, or set one of the options {', '.join(KEY_OPTIONS)}"


def _key_arguments(options: Mapping[str, Any]) -> dict[str, Any]:
    names = [name for name in KEY_OPTIONS if options.get(name)]
    if not names:
        return {}
    if len(names) > 1:
        raise ValueError(f"the NATS options {' and '.join(names)} cannot be combined")
    import_optional("nkeys", "nats")
    [name] = names
    if name == "nkeys_seed_str":
        return {name: _find_seed(options[name], f"the NATS option {name}")}
    path = os.fspath(options[name])
    if USER_SEED.search(path):  # an error about the file would reveal the secret
        raise ValueError(
            f"the NATS option {name} must be a file path, but it contains a seed. To pass a seed "
            "as a string, use nkeys_seed_str"
        )
    source = f"NATS option {name}: {path!r}"
    try:
        text = read_text(check_readable(path, f"NATS option {name}:"))
    except ValueError as error:
        raise ValueError(f"{source}: {error}") from None
    if name == "nkeys_seed":
        return {"nkeys_seed_str": _find_seed(text, source)}
    jwt = USER_JWT.search(text)
    if jwt is None:
        raise ValueError(f"{source} contains no user JWT. For a seed file, use nkeys_seed")
    lines = "BEGIN NATS USER JWT", jwt[1], "BEGIN USER NKEY SEED", _find_seed(text, source), ""
    return {name: import_optional("nats.aio.client", "nats").RawCredentials("\n".join(lines))}


def _find_seed(text: str, source: str) -> str:
    for word in text.split():
        if USER_SEED.fullmatch(word):
            return word
    raise ValueError(f"{source} contains no NKey user seed (58 characters, starting with SU)")
