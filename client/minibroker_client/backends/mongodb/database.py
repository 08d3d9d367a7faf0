"""Access to a MongoDB database: the pymongo client, authentication and error conversion.

A URL that is shared with other programs may set a write concern of one server, or allow reads from
secondaries. This driver overrides both, because a failover must not roll back confirmed messages
and leases must not be based on a secondary's data. Source: MongoDB manual, "Write Concern", "Read
Concern", "Rollbacks During Failover".
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote

from ...remote.driver import DriverError
from ...transport.base import Address
from ..core.shared import import_optional, tls_options

SOCKET_TIMEOUT_MS = 12_000
"""Milliseconds to wait for a reply before the connection counts as dead."""
WRITE_CONCERN_TIMEOUT_MS = 10_000
"""Milliseconds to wait until a majority of the replica set has a write."""
CLOSE_TIMEOUT = 0.5
"""Seconds to spend ending the server sessions on close. They also expire by themselves."""
NOT_WRITABLE_PRIMARY = 10107
AUTHENTICATION_FAILED = 18
DENIED = frozenset({13, 8000})
"""The error codes for a missing privilege, and for a limit or missing privilege on Atlas."""
REJECTED_DOCUMENT = frozenset({2, 121, 10334, 11000})
"""The codes of write errors that concern only one document: it has an invalid value, fails the
collection's validator, is too large, or violates a unique index.
"""
ATLAS_FULL = "you are over your space quota"
"""Only this text distinguishes a full cluster from a denial (Atlas manual, "FAQ: Storage")."""


class Database:
    """One database with its own pymongo client. Thread-safe, like the client."""

    def __init__(self, address: Address, default: str) -> None:
        """Connect and authenticate. The database is the URL's virtual host, or else `default`."""
        self.pymongo = import_optional("pymongo", "mongodb")
        self.errors = import_optional("pymongo.errors", "mongodb")
        self.is_lost = False
        """Whether the server has failed to reply. Another request could block just as long."""
        self._write_errors = address.write_errors
        name = address.virtual_host.strip("/")
        try:
            self._open(address, name or default, "")
        except DriverError as error:
            # The user is not in `admin`. Try the URL's database, as MongoDB's own tools do.
            if not name or getattr(error.__cause__, "code", None) != AUTHENTICATION_FAILED:
                raise
            self._open(address, name, quote(name, safe=""))

    def _open(self, address: Address, name: str, path: str) -> None:
        milliseconds = int((address.connect_timeout or 30) * 1000)
        try:
            url = _url(address, path)
            self.client = self.pymongo.MongoClient(
                url,
                # Retries are controlled by the MiniBroker client's own options.
                retryWrites=False,
                retryReads=False,
                serverSelectionTimeoutMS=milliseconds,
                connectTimeoutMS=milliseconds,
                **(
                    {}
                    if "sockettimeoutms" in url.lower()
                    else {"socketTimeoutMS": SOCKET_TIMEOUT_MS}
                ),
                tz_aware=True,
                **pymongo_tls_options(address),
            )
        except (self.errors.PyMongoError, ValueError) as error:
            if _is_failed_lookup(error.__context__):  # pymongo raises `ConfigurationError` for it
                raise DriverError(f"MongoDB: the DNS lookup failed: {error}") from error
            raise ValueError(f"mongodb:// {error}") from error
        try:
            self._database = self.call(
                self.client.get_database,
                name,
                write_concern=self.pymongo.WriteConcern(
                    "majority", wtimeout=WRITE_CONCERN_TIMEOUT_MS
                ),
                read_concern=import_optional("pymongo.read_concern", "mongodb").ReadConcern(
                    "majority"
                ),
                read_preference=self.pymongo.ReadPreference.PRIMARY,
            )
            self.call(self.client.admin.command, "ping")
            if address.has_alternates or address.write_errors:
                self._check_writable()
        except BaseException:
            self.close()
            raise

    def _check_writable(self) -> None:
        # With `directConnection`, pymongo also accepts a secondary, and reads from it.
        if not self.call(self.client.admin.command, "hello").get("isWritablePrimary", True):
            raise DriverError("MongoDB: the server is not the primary of its replica set")

    def collection(self, name: object) -> Any:
        """Return the named collection. Raises `ValueError` for an invalid name."""
        return self.call(self._database.get_collection, str(name))

    def call(self, function: Callable[..., Any], *arguments: Any, **kwargs: Any) -> Any:
        """Call a pymongo function and convert its errors to `DriverError`."""
        try:
            return function(*arguments, **kwargs)
        except self.errors.InvalidName as error:
            raise ValueError(f"mongodb:// {error}") from error
        except self.errors.PyMongoError as error:
            self.is_lost |= isinstance(error, self.errors.ConnectionFailure)
            details = getattr(error, "details", None)
            if isinstance(details, dict) and details.get("code") == NOT_WRITABLE_PRIMARY:
                self._write_errors.add("NotWritablePrimary")
            raise DriverError(f"MongoDB: {str(error).partition(', full error: ')[0]}") from error

    def find(
        self, collection: Any, query: dict[str, Any], *fields: Any, **options: Any
    ) -> list[Any]:
        """Return all documents that match `query`."""
        found: list[Any] = self.call(list, collection.find(query, *fields, **options))
        return found

    def write_error(self, error: DriverError) -> Mapping[str, Any]:
        """Return the server's report on the document that failed an ordered write.

        The result is empty if `call` failed for another reason, or if the documents before the
        failed one have not reached a majority.
        """
        cause: Any = error.__cause__
        if isinstance(cause, self.errors.WriteError):
            return cause.details or {}
        if isinstance(cause, self.errors.BulkWriteError):
            return {} if cause.details["writeConcernErrors"] else cause.details["writeErrors"][0]
        return {}

    def close(self) -> None:
        """Close the client, without waiting long for an unreachable server."""
        with self.pymongo.timeout(CLOSE_TIMEOUT):
            self.client.close()


def is_denied(error: DriverError) -> bool:
    """Return whether `Database.call` failed because of privileges or a lasting account limit."""
    return getattr(error.__cause__, "code", None) in DENIED and ATLAS_FULL not in str(error)


def _is_failed_lookup(error: BaseException | None) -> bool:
    """Return whether dnspython got no answer, as opposed to rejecting an invalid name."""
    dns = import_optional("dns.resolver", "mongodb")
    no_server = dns.Timeout, dns.NoNameservers, dns.NoResolverConfiguration
    return isinstance(error, (*no_server, dns.NXDOMAIN, dns.NoAnswer))


def pymongo_tls_options(address: Address) -> dict[str, Any]:
    """Convert the address's TLS options to `MongoClient` arguments."""
    given = tls_options(address)
    if given.get("keyfile") not in {None, given.get("certfile")}:
        raise ValueError(
            "ssl: pymongo does not support a separate keyfile: put the private key in certfile"
        )
    named = {
        "tlsCAFile": given.get("ca_certs"),
        "tlsCertificateKeyFile": given.get("certfile"),
        "tlsCertificateKeyFilePassword": given.get("password"),
        "tlsAllowInvalidCertificates": given.get("cert_reqs") == ssl.CERT_NONE or None,
        "tlsAllowInvalidHostnames": given.get("check_hostname") is False or None,
    }
    return {name: value for name, value in named.items() if value is not None}


def _url(address: Address, path: str) -> str:
    """Build the pymongo URL. `path` is the authentication database unless `authSource` is set."""
    user = ""
    if address.userid:
        user = quote(address.userid, safe="")
        if address.password:
            user += f":{quote(address.password, safe='')}"
        user += "@"
    port = f":{address.port}" if address.port else ""
    query = "&".join(filter(None, [address.query, "tls=true" if address.ssl else ""]))
    url = f"{address.transport}://{user}{address.hostname or 'localhost'}{port}/{path}"
    return f"{url}?{query}" if query else url
