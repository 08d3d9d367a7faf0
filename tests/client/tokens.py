"""JSON Web Tokens for the tests of token refresh."""

from __future__ import annotations

import hmac
import json
from base64 import urlsafe_b64encode

KEY = b"01234567890123456789012345678901"


def encoded(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def jwt(key: bytes = KEY, **claims: object) -> str:
    """Return a token with these claims, signed with HS256 under the key ID `k`."""
    header = encoded(b'{"alg":"HS256","kid":"k"}')
    signed = f"{header}.{encoded(json.dumps(claims).encode())}"
    return f"{signed}.{encoded(hmac.digest(key, signed.encode(), 'sha256'))}"
