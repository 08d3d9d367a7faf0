"""Server-side TLS: build an SSL context from certificate files, and reload it at run time."""

from __future__ import annotations

import logging
import ssl

from ..common.userfiles import check_readable

__all__ = ["ServerContext", "reload_context", "server_context"]

logger = logging.getLogger("minibroker.server")


class ServerContext(ssl.SSLContext):
    """An SSL context whose certificates can be replaced for new connections.

    Create it with `server_context` and update it with `reload_context`. A reload delegates to a new
    context instead of changing this one, because loaded CA certificates cannot be removed, and
    because a cached TLS session would let a client skip certificate verification.
    """

    newest: ServerContext | None = None
    """The context from the latest `reload_context` call, or `None` before the first."""
    certificate = ""
    """The path of the certificate file that this context was loaded from."""

    def expires(self) -> float:
        """Return the expiry time of the current certificate.

        Returns:
            Seconds since the Unix epoch.

        Raises:
            OSError: The certificate file cannot be read.
        """
        context = self if self.newest is None else self.newest
        decode = ssl._ssl._test_decode_cert  # type: ignore[attr-defined]  # no public API
        found = decode(context.certificate)
        return ssl.cert_time_to_seconds(found["notAfter"])

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Create the TLS state for one connection from the newest context. Event loops call this.

        Args:
            incoming: The buffer of encrypted bytes received.
            outgoing: The buffer of encrypted bytes to send.
            server_side: Whether this is the server end of the connection.
            server_hostname: The host name to verify, for the client end.
            session: A TLS session to resume, for the client end.

        Returns:
            The `ssl.SSLObject` for the connection.
        """
        wrap = super().wrap_bio if self.newest is None else self.newest.wrap_bio
        return wrap(incoming, outgoing, server_side, server_hostname, session)


def server_context(
    certificate: str, key: str | None = None, authority: str | None = None, required: bool = True
) -> ServerContext:
    """Create a server-side SSL context that requires TLS 1.2 or newer and logs failed handshakes.

    Args:
        certificate: Path of the PEM file with the server certificate and any intermediate
            certificates.
        key: Path of the unencrypted private key. `None` reads it from the certificate file.
        authority: Path of the CA certificates used to verify clients. With `None`, clients are not
            asked for a certificate.
        required: Whether to reject clients without a certificate. Applies only with `authority`.

    Returns:
        A context to pass as `tls` to `Broker.listen` or `Server.listen`.

    Raises:
        ValueError: A file is unreadable or has invalid contents. The message names the file.
    """
    context = ServerContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # some Python builds use OpenSSL's default
    context.sslobject_class = _Handshake
    try:
        chain = check_readable(certificate, "certificate")
        key = None if key is None else check_readable(key, "key")
        context.load_cert_chain(chain, key, password=_no_password)
    except (OSError, ssl.SSLError) as error:
        where = certificate if key is None else f"{certificate} and {key}"
        raise ValueError(f"cannot load a certificate and its key from {where}: {error}") from None
    context.certificate = certificate
    if authority is not None:
        try:
            context.load_verify_locations(check_readable(authority, "authority"))
        except (OSError, ssl.SSLError) as error:
            raise ValueError(f"cannot load CA certificates from {authority}: {error}") from None
        context.verify_mode = ssl.CERT_REQUIRED if required else ssl.CERT_OPTIONAL
    return context


def reload_context(
    context: ServerContext,
    certificate: str,
    key: str | None = None,
    authority: str | None = None,
    required: bool = True,
) -> None:
    """Reload the certificate files for new connections. Existing connections are not affected.

    Args:
        context: The context to update, as returned by `server_context`.
        certificate: Path of the PEM file with the server certificate and any intermediate
            certificates.
        key: Path of the unencrypted private key. `None` reads it from the certificate file.
        authority: Path of the CA certificates used to verify clients. With `None`, clients are not
            asked for a certificate.
        required: Whether to reject clients without a certificate. Applies only with `authority`.

    Raises:
        ValueError: A file is unreadable or has invalid contents. The context is then unchanged.
    """
    context.newest = server_context(certificate, key, authority, required)


class _Handshake(ssl.SSLObject):
    """An `SSLObject` that logs why a handshake failed, which asyncio does not report."""

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            reason = (error.reason or str(error)).replace("_", " ").lower()
            if isinstance(error, ssl.SSLCertVerificationError):
                reason += f": {error.verify_message}"
            extra = {"fields": {"event": "handshake failed", "reason": reason}}
            logger.warning("TLS handshake failed reason=%r", reason, extra=extra)
            raise


def _no_password() -> str:
    raise ssl.SSLError(
        "the key is encrypted; decrypt it first, because the server cannot prompt for a password"
    )
