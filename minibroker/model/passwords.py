"""Passwords as they are kept: salted and hashed the way RabbitMQ does, so that both can read them.

Source: RabbitMQ documentation, "Credentials and Passwords": four bytes of salt, then the SHA-256 of
salt and password, all of it in base64. What RabbitMQ hashed with SHA-512 or MD5 is known by its
length.
"""

from __future__ import annotations

import base64
import hashlib
import hmac

SALT_SIZE = 4
"""Bytes of salt."""
HASHES = {16: "md5", 32: "sha256", 64: "sha512"}
"""What RabbitMQ can hash with, by the bytes that come out."""


def hash_password(password: str, salt: bytes) -> str:
    """What is kept of a password. Raises ValueError for an empty one, or a salt of another size."""
    if not isinstance(password, str):
        raise TypeError(f"a password must be a str, not {type(password).__name__}")
    if not password:
        raise ValueError("a password must not be empty: no client could log in with it")
    if len(salt) != SALT_SIZE:
        raise ValueError(f"a salt has {SALT_SIZE} bytes, not {len(salt)}")
    return base64.b64encode(_salted(password.encode(), salt, "sha256")).decode()


def matches(password: bytes, kept: str) -> bool:
    """Whether a password is the one of which `kept` was made; takes as long for a wrong one."""
    salted = base64.b64decode(kept)
    found = _salted(password, salted[:SALT_SIZE], algorithm_of(kept))
    return hmac.compare_digest(found, salted)


def algorithm_of(kept: str) -> str:
    """What a password was hashed with: "sha256", "sha512" or "md5"."""
    return HASHES[len(base64.b64decode(kept)) - SALT_SIZE]


def is_hash(kept: str) -> bool:
    """Whether a text is the hash of a password, by any algorithm of RabbitMQ."""
    try:
        return len(base64.b64decode(kept, validate=True)) - SALT_SIZE in HASHES
    except ValueError:
        return False


def _salted(password: bytes, salt: bytes, algorithm: str) -> bytes:
    return salt + hashlib.new(algorithm, salt + password, usedforsecurity=False).digest()
