"""The way to a database of MongoDB: pymongo's client, its login, and its errors.

A URL may say for other programs that a write is confirmed by one server, or that reads go to any.
Here a failover must not take back what was confirmed, and nobody may lease by what a secondary
says. Source: MongoDB manual, "Write Concern", "Read Concern", "Rollbacks During Failover".
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from ...transport.base import Address
from ..driver import DriverError
from ..shared import needed, tls_options

ANSWER = 12_000
"""Milliseconds that an answer may take: the connection is taken for dead then."""
MAJORITY = 10_000
"""Milliseconds in which most servers of a replica set must have what is written."""
FAREWELL = 0.5
"""Seconds for telling the server that the sessions are over: they end by themselves, too."""
AUTHENTICATION_FAILED = 18


class Database:
    """One database, by a client of its own. Thread-safe, as that is."""

    def __init__(self, address: Address, default: str) -> None:
        """Connect and log in. The virtual host is its name; `default` where there is none."""
        self.pymongo = needed("pymongo", "mongodb")
        self.errors = needed("pymongo.errors", "mongodb")
        self.is_lost = False
        """Whether the server has failed to answer: to ask again may take as long."""
        name = address.virtual_host.strip("/")
        try:
            self._open(address, name or default, "")
        except DriverError as error:
            # The user is not one of `admin`: MongoDB's own tools look in the URL's database.
            if not name or getattr(error.__cause__, "code", None) != AUTHENTICATION_FAILED:
                raise
            self._open(address, name, quote(name, safe=""))

    def _open(self, address: Address, name: str, path: str) -> None:
        milliseconds = int((address.connect_timeout or 30) * 1000)
        try:
            url = _url(address, path)
            self.client = self.pymongo.MongoClient(
                url,
                # The client's own options say how often to try again.
                retryWrites=False,
                retryReads=False,
                serverSelectionTimeoutMS=milliseconds,
                connectTimeoutMS=milliseconds,
                **({} if "sockettimeoutms" in url.lower() else {"socketTimeoutMS": ANSWER}),
                tz_aware=True,
                **for_pymongo(address),
            )
        except (self.errors.PyMongoError, ValueError) as error:
            raise ValueError(f"mongodb:// {error}") from error
        try:
            self._database = self.ask(
                self.client.get_database,
                name,
                write_concern=self.pymongo.WriteConcern("majority", wtimeout=MAJORITY),
                read_concern=needed("pymongo.read_concern", "mongodb").ReadConcern("majority"),
                read_preference=self.pymongo.ReadPreference.PRIMARY,
            )
            self.ask(self.client.admin.command, "ping")
        except BaseException:
            self.close()
            raise

    def collection(self, name: object) -> Any:
        """One of its collections; `ValueError` for a name that none can have."""
        return self.ask(self._database.get_collection, str(name))

    def ask(self, function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Call pymongo. `DriverError` for its errors."""
        try:
            return function(*arguments, **named)
        except self.errors.InvalidName as error:
            raise ValueError(f"mongodb:// {error}") from error
        except self.errors.PyMongoError as error:
            self.is_lost |= isinstance(error, self.errors.ConnectionFailure)
            raise DriverError(f"MongoDB: {str(error).partition(', full error: ')[0]}") from error

    def find(self, collection: Any, meant: dict[str, Any], *fields: Any, **how: Any) -> list[Any]:
        """All documents that are meant."""
        found: list[Any] = self.ask(list, collection.find(meant, *fields, **how))
        return found

    def close(self) -> None:
        """Give the connections back. It does not wait long for a server that is gone."""
        with self.pymongo.timeout(FAREWELL):
            self.client.close()


def for_pymongo(address: Address) -> dict[str, Any]:
    """Arguments of `MongoClient`."""
    given = tls_options(address)
    if given.get("keyfile") not in {None, given.get("certfile")}:
        raise ValueError("ssl: MongoDB's library wants the key in the file of certfile, too")
    named = {
        "tlsCAFile": given.get("ca_certs"),
        "tlsCertificateKeyFile": given.get("certfile"),
        "tlsCertificateKeyFilePassword": given.get("password"),
        "tlsAllowInvalidCertificates": given.get("cert_reqs") == ssl.CERT_NONE or None,
        "tlsAllowInvalidHostnames": given.get("check_hostname") is False or None,
    }
    return {name: value for name, value in named.items() if value is not None}


def _url(address: Address, path: str) -> str:
    """The URL as pymongo reads it; `path` is where to log in, unless it has `authSource`."""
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
