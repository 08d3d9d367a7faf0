"""Password hashing, compatible with RabbitMQ in both directions.

A hash is the base64 encoding of a four-byte salt followed by the SHA-256 of salt and password
(RabbitMQ documentation, "Credentials and Passwords"). RabbitMQ's SHA-512 and MD5 hashes are
recognized by their length.
"""

from __future__ import annotations

import base64

SALT_SIZE = 4
"""The salt length in bytes."""
HASHES = {16: "md5", 32: "sha256", 64: "sha512"}
"""RabbitMQ's hash algorithms, by digest length in bytes."""


def hash_password(password: str, salt: bytes) -> str:
    """Return a password's salted hash. Raises `ValueError` if it is empty or the salt
    is invalid.
    """
    if not isinstance(password, str):
        raise TypeError(f"a password must be a str, not {type(password).__name__}")
    if not password:
        raise ValueError("a password must not be empty: no client could log in with it")
    if len(salt) != SALT_SIZE:
        raise ValueError(f"a salt must be {SALT_SIZE} bytes long, not {len(salt)}")
    return base64.b64encode(_salted_hash(password.encode(), salt, "sha256")).decode()


def verify_password(password: bytes, password_hash: str) -> bool:
    """Return whether a password matches a hash, using a constant-time comparison."""
    import hmac  # noqa: PLC0415 -- loads OpenSSL, which an embedded broker does not need

    salted = base64.b64decode(password_hash)
    found = _salted_hash(password, salted[:SALT_SIZE], algorithm_of(password_hash))
    return hmac.compare_digest(found, salted)


def algorithm_of(password_hash: str) -> str:
    """Return the algorithm of a password hash: "sha256", "sha512" or "md5"."""
    return HASHES[len(base64.b64decode(password_hash)) - SALT_SIZE]


def is_hash(password_hash: str) -> bool:
    """Return whether a string is a password hash in one of RabbitMQ's formats."""
    try:
        return len(base64.b64decode(password_hash, validate=True)) - SALT_SIZE in HASHES
    except ValueError:
        return False


def _salted_hash(password: bytes, salt: bytes, algorithm: str) -> bytes:
    import hashlib  # noqa: PLC0415 -- loads OpenSSL, which an embedded broker does not need

    return salt + hashlib.new(algorithm, salt + password, usedforsecurity=False).digest()
