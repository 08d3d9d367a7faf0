"""Translates the settings of Erlang applications to the keys of `rabbitmq.conf`.

`{rabbit, [{ssl_options, [{verify, verify_peer}]}]}` becomes `ssl_options.verify = verify_peer`. The
other modules then give a key its meaning, whichever form it came in.

Source: RabbitMQ documentation, "Configuration"; the schema files of RabbitMQ 3.13 and 4.2.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from ...model.users import GUEST
from ...server.protocols import BY_PLUGIN, MANAGEMENT, OPTIONAL_SECTIONS, PROTOCOLS
from ..option_error import OptionError
from .syntax import Entry
from .terms import Term, parse_file, parse_term

type Setting = tuple[str, str, Term]
"""An application, the name of one of its settings, and the value."""

PREFIXES = {
    "rabbit": "",
    **{name: each.section for name, each in BY_PLUGIN.items()},
    "rabbitmq_amqp1_0": "amqp1_0.",
    "rabbitmq_auth_backend_cache": "auth_cache.",
    "rabbitmq_auth_backend_http": "auth_http.",
    "rabbitmq_trust_store": "trust_store.",
    "rabbitmq_web_dispatch": "http_dispatch.",
    "ssl": "ssl.",
}
"""The applications that can affect MiniBroker's services, and the prefix of their keys."""
_LISTENER_LISTS = {
    f"{each.section}{kind}_listeners": f"{each.section}listeners.{kind}"
    for each in PROTOCOLS if not each.is_http for kind in ("tcp", "ssl")
}  # fmt: skip
_OPTIONAL_HTTP = {
    f"{each.section}tcp" for each in PROTOCOLS if each.is_http and each is not MANAGEMENT
}
RENAMED = {
    **_LISTENER_LISTS,
    **{f"{each.section}{kind}_config": each.section + kind
       for each in PROTOCOLS if each.is_http for kind in ("tcp", "ssl")},
    **{f"{kind}_queues_enabled": f"queue_types.{kind}.enabled"
       for kind in ("classic", "quorum", "stream")},
    "definitions.hashing_algorithm": "definitions.hashing.algorithm",
    "definitions.local_path": "definitions.local.path",
    "definitions.ssl_options": "definitions.tls",
    "definitions.url": "definitions.https.url",
    "local_random_exchange_enabled": "exchange_types.local_random.enabled",
    "log.console.enabled": "log.console",
    "management.cors_allow_origins": "management.cors.allow_origins",
    "management.cors_max_age": "management.cors.max_age",
    "management.ssl.ssl_opts": "management.ssl",
    "permit_deprecated_features": "deprecated_features.permit",
    "quorum_relaxed_checks_on_redeclaration":
        "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration",
    "prometheus.ssl.ssl_opts": "prometheus.ssl",
    "stomp.default_user.login": "stomp.default_user",
    "stomp.default_user.passcode": "stomp.default_pass",
}  # fmt: skip
"""The settings whose key in `rabbitmq.conf` has a different name."""
_CACHED_BACKEND = "auth_cache.cached_backend"
_BACKEND_KEYS = {"auth_backends", "http_dispatch.auth_backends", _CACHED_BACKEND}
_OPTIONAL = *OPTIONAL_SECTIONS, "auth_http.", "auth_cache."
"""The sections in which an invalid term does not stop the start."""
MAX_KEY_LENGTH = 255
"""Maximum length of a setting's name, which is repeated in the key of every value below it."""
_MISPLACED = re.compile(
    r"listeners|tcp|ssl|http_dispatch|rabbitmq_\w+|[^.]*\..*|"
    + "|".join(each.section[:-1] for each in BY_PLUGIN.values())
)
"""Names that RabbitMQ ignores in an Erlang term, although they resemble a key or a plugin."""
_UNSET = re.compile(
    r"(management\.)?load_definitions|management\.path_prefix|default_queue_type"
    r"|default_(users|limits)|definitions|management\.(tcp|listener)|\w+\.ssl|.+_opts"
    r"|management\.cors\.\w+"
)
"""The keys for which `none`, `undefined` and an empty list mean that they are not set."""


def read_file(text: str, file: str) -> list[Setting]:
    """Return the settings in `advanced.config` or `rabbitmq.config`. Raises `OptionError`."""
    try:
        applications = _pairs(parse_file(text), "expected [{APPLICATION, [{NAME, VALUE}]}].")
        return [
            (application, name, value)
            for application, settings in applications
            for name, value in _pairs(settings, f"{application!r}: expected [{{NAME, VALUE}}]")
        ]
    except ValueError as error:
        raise OptionError(f"{file}: {error}") from None


def _pairs(term: Term, error: str) -> Iterator[tuple[str, Term]]:
    for item in term if isinstance(term, list) else [None]:
        match item:
            case tuple([str(name), value]):
                yield name, value
            case _:
                raise ValueError(error)


def read_arguments(text: str, variable: str) -> tuple[list[Setting], list[str]]:
    """Return the `-APPLICATION NAME VALUE` settings of an Erlang command line, and its other flags.

    Raises:
        OptionError: A value is invalid, or a flag loads settings from another file.
    """
    settings, flags = list[Setting](), []
    for flag, *words in map(str.split, re.split(r"(?<!\S)(?=[-+][a-zA-Z])", text)[1:]):
        if flag in {"-config", "-args_file"}:
            raise OptionError(f"{variable}: {flag} is not supported; use advanced.config instead")
        if flag[0] == "+" or flag[1:] not in PREFIXES:
            flags.append(flag)
            continue
        try:
            # Within one flag, the first value of a name wins.
            pairs = reversed(list(zip(words[::2], words[1::2], strict=True)))
            settings += [(flag[1:], name, parse_term(value)) for name, value in pairs]
        except ValueError as error:
            problem = f"{error}; a path needs double quotes, as in Erlang"
            if len(words) % 2:
                problem = "expected NAME VALUE, without spaces in VALUE"
            if not PREFIXES[flag[1:]].startswith(_OPTIONAL):
                raise OptionError(f"{variable}: {flag}: {problem}") from None
            settings.append((flag[1:], "term", "invalid"))  # as in `overlay`
    return settings, flags


def overlay(entries: dict[str, Entry], settings: Iterable[Setting], source: str) -> list[str]:
    """Apply settings on top of `entries`, and return the names of those that have no key.

    As in RabbitMQ, a setting is replaced as a whole: `{ssl_options, [...]}` removes all
    `ssl_options.*` keys.

    Raises:
        OptionError: A value has the wrong form.
    """
    found: dict[str, tuple[str, Term]] = {}
    ignored = []
    for application, name, value in settings:
        if application not in PREFIXES:
            ignored.append(application)
        elif _MISPLACED.fullmatch(name):
            ignored.append(f"{application}.{name}")
        else:
            key = PREFIXES[application] + name
            found[RENAMED.get(key, key)] = f"{source}: {application}.{name}", value
    for key in list(entries):
        parts = key.split(".", 3)
        if any(".".join(parts[:length]) in found for length in (1, 2, 3)):
            del entries[key]
    for key, (location, value) in found.items():
        try:
            entries.update(_entries(key, value, location))
        except OptionError:
            if not key.startswith(_OPTIONAL):
                raise
            # An unknown key turns its service off.
            entries[f"{key.partition('.')[0]}.term"] = Entry("", location)
    return ignored


def _entries(key: str, term: Term, location: str) -> Iterator[tuple[str, Entry]]:
    """Yield the keys for a term: one for each value in it."""
    if len(key) > MAX_KEY_LENGTH:
        raise OptionError(
            f"{location[:MAX_KEY_LENGTH]}: the name is longer than {MAX_KEY_LENGTH} characters"
        )
    if term in ([], "none", "undefined") and _UNSET.fullmatch(key):
        return
    try:
        values = _special_form(key, term)
    except ValueError as error:
        raise OptionError(f"{location}: {error}") from None
    if values is None and isinstance(term, str):
        values = {"": term}
    if values is not None:
        for suffix, value in values.items():
            yield key + suffix, Entry(value, location, is_term=True)
        return
    for item in (term or [()]) if isinstance(term, list) else [term]:
        match item:
            case tuple([str(name), content]):
                inner = f"{key}.{name}"
                yield from _entries(RENAMED.get(inner, inner), content, f"{location}.{name}")
            case _:  # no key has such a value, so `unsupported` classifies it
                yield f"{key}.term", Entry("", location, is_term=True)


def _special_form(key: str, term: Term) -> dict[str, str] | None:
    """Return the values by key suffix if `rabbitmq.conf` arranges this setting differently."""
    name = key.rpartition(".")[2]
    match term:
        case list() if key in _LISTENER_LISTS.values():
            return _numbered(map(_listener, term)) or {"": "none"}
        case list() | tuple() if key in _BACKEND_KEYS:
            return _backends(key, term)
        case list() if key == "auth_mechanisms" or name in {"versions", "ciphers", "allow_origins"}:
            return _numbered(_names(term or ["none"]))
        case list() if key in {"loopback_users", "default_user_tags"}:
            default = GUEST if key == "loopback_users" else "administrator"
            return {f".{default}": "false"} | {f".{each}": "true" for each in _names(term)}
        case [str(configure), str(write), str(read)] if key == "default_permissions":
            return {".configure": configure, ".write": write, ".read": read}
        case [] if key in _OPTIONAL_HTTP:
            return {".listener": "none"}
        case ("encrypted", _) if "pass" in name:
            return {"": "encrypted:"}
        case "undefined" | [] if key in {"mqtt.default_user", "stomp.default_user"}:
            return {"": "none"}
        case _ if name == "ip":
            return {"": _host(term)}
    return None


def _numbered(values: Iterable[str]) -> dict[str, str]:
    return {f".{number}": value for number, value in enumerate(values, 1)}


def _names(terms: Iterable[Term]) -> Iterator[str]:
    for term in terms:
        if not isinstance(term, str):
            raise ValueError("expected a list of names")
        yield term


def _listener(term: Term) -> str:
    match term:
        case str(port):
            return port
        case (host, str(port)) | (host, str(port), _):
            return f"[{_host(host)}]:{port}"
    raise ValueError('expected a list of PORT or {"IP", PORT}')


def _host(term: Term) -> str:
    if isinstance(term, str):
        return "*" if term in {"auto", "any"} else term
    numbers = [each for each in term if isinstance(each, str) and re.fullmatch("[0-9]{1,5}", each)]
    if len(numbers) != len(term) or len(term) not in {4, 8}:
        raise ValueError('expected an IP address, such as "127.0.0.1" or {127,0,0,1}')
    return ".".join(numbers) if len(term) == 4 else ":".join(f"{int(n):x}" for n in numbers)


def _backends(key: str, chain: list[Term] | tuple[Term, ...]) -> dict[str, str] | None:
    """Translate each `Module`, `{Module, Module}` or `{Module, [Module]}` of a chain."""
    if key == _CACHED_BACKEND:  # a single pair
        return _numbered(each if isinstance(each, str) else "none" for each in chain)
    if isinstance(chain, tuple):
        return None
    values: dict[str, str] = {}
    for number, backend in enumerate(chain or ["none"], 1):
        parts: list[Term] = []
        for part in backend if isinstance(backend, tuple) else [backend]:
            parts += part if isinstance(part, list) else [part]
        for suffix, name in _numbered(_names(parts or ["none"])).items():
            values[f".{number}{suffix}"] = name
    return values
