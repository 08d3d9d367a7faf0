"""`auth_backends`, `auth_http.*` and `auth_cache.*` in a RabbitMQ configuration."""

from __future__ import annotations

import ssl
from dataclasses import replace

import pytest
import trustme

from minibroker.node.options import OptionError, collect
from minibroker.server import HttpAuth
from minibroker.server.http_auth import CHECKS

from ..support.servers.auth_service import AuthService

HTTP = HttpAuth(*(f"http://localhost:8000/auth/{each}" for each in CHECKS))
CACHED = replace(HTTP, cache_ttl=15)
CACHE = "auth_backends.1 = cache|auth_cache.cached_backend"


@pytest.fixture
def read(tmp_path):
    def collected(text, **files):
        for name, content in {"rabbitmq.conf": text.replace("|", "\n"), **files}.items():
            (tmp_path / name).write_text(content)
        return collect({"config": str(tmp_path)}, {})

    return collected


@pytest.mark.parametrize(
    ("text", "chain"),
    [
        ("auth_backends.10 = http|auth_backends.9 = internal", ["internal", HTTP]),
        ("auth_backends.1 = rabbit_auth_backend_http", [HTTP]),
        ("auth_backends.1.authz = http", [HTTP]),
        ("auth_backends.1.authz = internal|auth_backends.1.authn = http", [(HTTP, "internal")]),
        ("auth_backends.1 = cache", ["internal"]),
        (f"{CACHE} = http", [CACHED]),
        (f"{CACHE}.authn = internal|auth_cache.cached_backend.authz = http",
         [("internal", CACHED)]),
        (f"{CACHE} = http|auth_cache.cache_ttl = 500|auth_cache.cache_refusals = true",
         [replace(HTTP, cache_ttl=0.5, cache_refusals=True)]),
        ("auth_backends.1 = http|auth_http.http_method = POST|auth_http.request_timeout = 2000"
         "|auth_http.connection_timeout = 1000|auth_http.user_path = http://a/b",
         [replace(HTTP, method="POST", request_timeout=2, connection_timeout=1,
                  user_path="http://a/b")]),
    ],
)  # fmt: skip
def test_the_chain_is_translated_without_a_warning(read, text, chain):
    config = read(text)
    assert (config.settings.auth_backends, config.notes) == (tuple(chain), [])


def test_the_api_can_have_its_own_chain(read):
    settings = read("http_dispatch.auth_backends.1 = http").settings
    assert (settings.auth_backends, settings.management_auth_backends) == (("internal",), (HTTP,))


def test_erlang_terms_are_translated(read):
    terms = """[{rabbit, [{auth_backends, [rabbit_auth_backend_cache, {internal, http}]}]},
      {rabbitmq_auth_backend_cache, [{cached_backend, {rabbit_auth_backend_http, internal}}]},
      {rabbitmq_auth_backend_http, [{http_method, post}]}]."""
    cached, plain = (replace(each, method="POST") for each in (CACHED, HTTP))
    chain = read("", **{"advanced.config": terms}).settings.auth_backends
    assert chain == ((cached, "internal"), ("internal", plain))


def test_an_unreadable_erlang_term_leaves_the_backend_out(read):
    terms = "[{rabbitmq_auth_backend_http, [{ssl_options, [{versions, [{a, b}]}]}]}]."
    config = read("auth_backends.1 = http|auth_backends.2 = internal", **{"advanced.config": terms})
    assert config.settings.auth_backends == ("internal",)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("auth_http.user_path = ann:hunter2@host", "user_path must be"),
        ("auth_http.http_method = put", "expected get or post"),
        ("auth_http.request_timeout = soon", "milliseconds"),
        ("auth_http.request_timeout = 0", "more than 0"),
        ("auth_http.ssl_options.cacertfile = /missing/ca.pem", "cacertfile: cannot load"),
        ("auth_http.ssl_options.certfile = /missing/a.pem", "certfile: cannot load"),
        ("auth_http.ssl_options.crl_check = true", "crl_check"),
        ("", "add rabbitmq_auth_backend_http to"),
    ],
)
def test_an_unusable_backend_stops_the_start_only_if_there_is_no_other(read, text, cause):
    files = {} if text else {"enabled_plugins": "[]."}
    config = read(f"auth_backends.1 = http|auth_backends.2 = internal|{text}", **files)
    assert config.settings.auth_backends == ("internal",)
    assert cause in str(config.notes)
    assert "hunter2" not in str(config.notes)
    with pytest.raises(OptionError, match=cause):
        read(f"auth_backends.1 = http|{text}", **files)


def test_a_key_of_a_backend_that_is_not_listed_names_the_missing_line(read):
    assert "auth_backends has no" in str(read("auth_http.http_method = post").notes)


@pytest.mark.parametrize(
    ("host", "options", "is_allowed"),
    [
        ("127.0.0.1", "cacertfile = /etc/rabbitmq/ca.pem|certfile = /etc/rabbitmq/own.pem", True),
        ("127.0.0.1", "cacertfile = /etc/rabbitmq/ca.pem", False),
        ("127.0.0.1", "certfile = /etc/rabbitmq/own.pem", False),
        ("other.test", "cacertfile = /etc/rabbitmq/ca.pem|certfile = /etc/rabbitmq/own.pem", False),
        ("other.test", "verify = verify_none|certfile = /etc/rabbitmq/own.pem", True),
    ],
)
def test_https_verifies_the_service_and_presents_a_certificate(read, host, options, is_allowed):
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(host).configure_cert(context)
    authority.configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED
    files = {
        "ca.pem": authority.cert_pem.bytes().decode(),
        "own.pem": authority.issue_cert("a.test").private_key_and_cert_chain_pem.bytes().decode(),
    }
    with AuthService(context) as service:
        keys = f"|{options}".replace("|", "|auth_http.ssl_options.")
        config = read(f"auth_backends.1 = http|{service.conf}{keys}", **files)
        assert config.settings.auth_backends[0]._ask("user", "").is_allowed is is_allowed


def test_a_later_backend_does_not_take_over_an_unsupported_authorization(read):
    pair = "auth_backends.1.authn = {}|auth_backends.1.authz = {}|auth_backends.2 = internal"
    with pytest.raises(OptionError, match="cannot enforce this restriction"):
        read(pair.format("internal", "ldap"))
    assert read(pair.format("ldap", "internal")).settings.auth_backends == ("internal",)
