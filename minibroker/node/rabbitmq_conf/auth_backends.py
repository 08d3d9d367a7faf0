"""Translates `auth_backends`, and the keys of the HTTP backend and of its cache.

RabbitMQ tries each backend in turn, so leaving one out can only admit fewer users. A backend that
MiniBroker cannot use therefore stops the start only if the chain has no other.

Source: RabbitMQ documentation, "Access Control"; the schema files of RabbitMQ 4.2's plugins.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Literal

from ...server.settings import Backend
from ..option_error import OptionError
from ..plugins import PROVIDERS
from .configuration import Configuration, Remedy
from .logins import check_password
from .plugins import Plugins
from .unsupported import WITHOUT_MANAGEMENT

if TYPE_CHECKING:
    import ssl

    from ...server.http_auth import HttpAuth

INTERNAL = {"internal", "rabbit_auth_backend_internal"}
DEFINE_USERS = Remedy("remove the line, and define the users in a definitions file")
CHAINS = {
    "auth_backends": ("auth_backends.", DEFINE_USERS),
    "management_auth_backends": ("http_dispatch.auth_backends.", WITHOUT_MANAGEMENT),
}
"""For each field of `ServerSettings`, its keys' prefix and the remedy if no backend is usable."""
ROLES = (("authn", "1"), ("authz", "2"))
"""The last part of the key for each half of a pair: in `rabbitmq.conf`, and from an Erlang term."""
TLS = "auth_http.ssl_options."


class _UnsupportedError(Exception):
    """MiniBroker does not have a backend."""


def translate(config: Configuration, plugins: Plugins) -> None:
    """Translate the chains of backends into `config.auth_backends`."""
    backends = _Backends(config, plugins)
    for setting, (prefix, remedy) in CHAINS.items():
        positions: dict[str, dict[str, str]] = {}
        for key in config.keys(prefix):
            position, _, role = key.removeprefix(prefix).partition(".")
            positions.setdefault(position, {})[role] = key
        chain, failures, last_usable = [], [], dict[str, int]()
        for position in sorted(positions, key=lambda each: (len(each), each)):
            keys = positions[position]
            try:
                chain.append(backends.entry(keys))
                last_usable[backends.module(keys, 0)] = len(chain)
            except (_UnsupportedError, OptionError) as error:
                failures.append((keys, len(chain), error))
        for keys, place, failure in failures:
            # A later entry would admit the same users, without this entry's authorization.
            is_bypassed = last_usable.get(backends.module(keys, 0), 0) > place
            is_harmless = chain and not is_bypassed
            _leave_out(config, list(keys.values())[-1], failure, None if is_harmless else remedy)
        config.take_all(prefix)
        if chain:
            config.auth_backends[setting] = tuple(chain)
    if not backends.has_http:
        for key in config.keys("auth_http."):
            config.ignore(key, "has no effect, because auth_backends has no usable http backend")


def _leave_out(config: Configuration, key: str, error: Exception, remedy: Remedy | None) -> None:
    is_invalid = isinstance(error, OptionError)
    if remedy is not None:
        config.reject(key, replace(remedy, advice=str(error)) if is_invalid else remedy)
    elif is_invalid:
        config.ignore(key, f"has no effect: {error}")
    else:
        config.ignore(key)


class _Backends:
    """Creates the backends that the chains name. Raises `OptionError` for invalid settings."""

    def __init__(self, config: Configuration, plugins: Plugins) -> None:
        self._config = config
        self._plugins = plugins
        self.has_http = False

    def entry(
        self, keys: dict[str, str], is_cached: bool = False
    ) -> Backend | tuple[Backend, Backend]:
        """Return the backend or the pair for the keys of one position, by their last part."""
        if {self._config.entries[key].value for key in keys.values()} <= INTERNAL:
            return "internal"
        if not keys.keys() <= {"", *ROLES[0], *ROLES[1]}:
            raise _UnsupportedError
        pair = []
        for half in range(len(ROLES)):
            found = self._named(self.module(keys, half), is_cached)
            pair.append(found[half] if isinstance(found, tuple) else found)
        return pair[0] if pair[0] == pair[1] else (pair[0], pair[1])

    def module(self, keys: dict[str, str], half: int) -> str:
        """Return the short name of a position's module: 0 authenticates, and 1 authorizes."""
        role, number = ROLES[half]
        key = keys.get(role) or keys.get(number) or keys.get("") or next(iter(keys.values()))
        return self._config.entries[key].value.removeprefix("rabbit_auth_backend_")

    def _named(self, name: str, is_cached: bool) -> Backend | tuple[Backend, Backend]:
        if name == "internal":
            return "internal"
        if name != "http" and (name != "cache" or is_cached):
            raise _UnsupportedError
        if self._plugins.disable(f"auth-{name}"):  # RabbitMQ skips it too
            raise OptionError(f"add {PROVIDERS[f'auth-{name}']} to {self._plugins.location}")
        if (key := f"auth_{name}.term") in self._config.entries:
            raise self._config.error(key, "the Erlang term has the wrong form")
        if name == "http":
            return self._cached_http if is_cached else self._http
        prefix = "auth_cache.cached_backend"
        keys = [key for key in self._config.entries if key.startswith(prefix)]
        self._config.take_all(prefix)
        roles = {key.removeprefix(prefix).lstrip("."): key for key in keys}
        return self.entry(roles, is_cached=True)  # without a key: internal

    @cached_property
    def _cached_http(self) -> HttpAuth:
        refusals = self._choice("auth_cache.cache_refusals", "false", "true") == "true"
        ttl = self._seconds("auth_cache.cache_ttl")
        return replace(self._http, cache_ttl=ttl, cache_refusals=refusals)

    @cached_property
    def _http(self) -> HttpAuth:
        from ...server.http_auth import CHECKS, HttpAuth  # noqa: PLC0415 -- loads http.client

        user, vhost, resource, topic = (
            self._take(f"auth_http.{each}_path") or f"http://localhost:8000/auth/{each}"
            for each in CHECKS
        )
        is_post = self._choice("auth_http.http_method", "get", "post") == "post"
        method: Literal["GET", "POST"] = "POST" if is_post else "GET"
        request, connection = (
            self._seconds(f"auth_http.{each}_timeout") for each in ("request", "connection")
        )
        tls = self._tls() if any(key.startswith(TLS) for key in self._config.entries) else None
        try:
            backend = HttpAuth(user, vhost, resource, topic, method, request, connection, tls)
        except ValueError as error:
            raise OptionError(f"auth_http.{error}") from None
        self.has_http = True
        return backend

    def _tls(self) -> ssl.SSLContext:
        import ssl  # noqa: PLC0415 -- slow to import

        config = self._config
        self._choice(f"{TLS}crl_check", "false")
        for key in config.keys(f"{TLS}cacerts"):
            raise config.error(key, "not supported; use cacertfile")
        verifies = self._choice(f"{TLS}verify", "verify_peer", "verify_none") == "verify_peer"
        authority, certificate, private_key, password = (
            self._take(TLS + each) for each in ("cacertfile", "certfile", "keyfile", "password")
        )
        key = f"{TLS}cacertfile"
        try:
            context = ssl.create_default_context(cafile=authority)
            if certificate:
                key = f"{TLS}certfile"
                secret = check_password(config, f"{TLS}password") if password else ""
                context.load_cert_chain(certificate, private_key, lambda: secret)
        except (OSError, ValueError) as error:
            raise config.error(key, f"cannot load the file or its key: {error}") from None
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Erlang accepts such certificates
        if not verifies:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    def _take(self, key: str) -> str | None:
        """Consume a key, and return its value even if a failed attempt has consumed it before."""
        self._config.take(key)
        entry = self._config.entries.get(key)
        return None if entry is None else entry.value

    def _choice(self, key: str, *choices: str) -> str:
        value = (self._take(key) or choices[0]).lower()
        if value not in choices:
            raise self._config.error(key, f"{value!r}: expected {' or '.join(choices)}")
        return value

    def _seconds(self, key: str) -> float:
        value = self._take(key) or "15000"
        if not value.isdecimal() and value != "infinity":
            raise self._config.error(key, f"{value!r}: expected a number of milliseconds")
        return float(value) / 1000
