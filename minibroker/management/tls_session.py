"""Encrypts and decrypts the bytes of one HTTPS connection, without I/O.

asyncio's TLS transport hands a connection over only after the handshake, and has buffers of its
own. With this class, the limits in `http_connections` apply from a client's first byte.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

MAX_RECORD = 16 << 10
"""The maximum plaintext size of a TLS record, in bytes (RFC 8446, section 5.1)."""


class TLSSession:
    """The server end of a TLS connection. After `decrypt`, send the result of `take_output`."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._object = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_established = False
        self.ended = False
        """Whether the client has closed the session, or has sent invalid data."""

    def decrypt(self, data: memoryview) -> bytes:
        """Process received bytes, and return the plaintext of the records that they complete."""
        self._incoming.write(data)
        parts = []
        try:
            if not self._is_established:
                self._object.do_handshake()
                self._is_established = True
            while part := self._object.read(MAX_RECORD):
                parts.append(part)
            self.ended = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:  # the output has the alert
            self.ended = True
        return b"".join(parts)

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Return the records for plaintext. The output buffer never shrinks, so it gets slices."""
        view, records = memoryview(data), []
        for at in range(0, len(view), MAX_RECORD):
            self._object.write(view[at : at + MAX_RECORD])
            records.append(self._outgoing.read())
        return b"".join(records)

    def close(self) -> bytes:
        """End the session without waiting for the client, and return the `close_notify` alert."""
        if self._is_established:
            with suppress(ssl.SSLError):
                self._object.unwrap()
        return self._outgoing.read()

    def cipher(self) -> tuple[str, str, int] | None:
        """Return the cipher name, the protocol version and the key bits."""
        return self._object.cipher()

    def take_output(self) -> bytes:
        """Return the pending handshake messages and alerts."""
        return self._outgoing.read()
