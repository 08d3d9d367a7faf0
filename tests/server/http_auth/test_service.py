"""`HttpAuth` fails closed, keeps passwords to itself, and caches within bounds."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading

import pytest

from minibroker.server import HttpAuth, ServerSettings, http_auth

from ...support.servers.auth_service import response

QUERY = "username=ann&password=hunter2"


@pytest.mark.parametrize(
    "answer",
    [
        "allowed",
        "allow " + "x" * http_auth.MAX_ANSWER,
        f"no page /user?{QUERY}",
        f"GET /user?{QUERY}\r\n".encode(),
        response("allow management")[:-11],
        b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nallow\r\n",
        response("", 302, f"Location: /user?{QUERY}\r\n"),
        response("", 302, f"Location: /a b?{QUERY}\r\n"),
    ],
    ids=["word", "long", "page", "echo", "cut", "cut chunks", "loop", "invalid redirect"],
)
def test_a_malformed_response_denies_and_reveals_no_password(service, caplog, answer):
    service.answer = lambda _: answer
    found = HttpAuth(**service.paths)._ask("user", QUERY)
    assert not found.is_allowed
    assert found.error in caplog.text
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize(
    ("check", "answer", "cause"),
    [
        ("vhost", "allow\n", "has a line break"),
        ("user", "allow management\n", "has a line break"),
        ("user", '"allow"', "further characters"),
        ("vhost", "allow management", "further characters"),
        ("user", "yes", "unknown response"),
    ],
)
def test_the_log_names_the_mistake_in_a_response(service, caplog, check, answer, cause):
    service.answer = lambda _: answer
    HttpAuth(**service.paths)._ask(check, QUERY)
    assert cause in caplog.text


def test_a_redirect_to_another_origin_is_not_followed(service):
    with socket.create_server(("127.0.0.1", 0)) as other:
        location = f"Location: http://127.0.0.1:{other.getsockname()[1]}/?{QUERY}\r\n"
        service.answer = lambda _: response("", 307, location)
        assert "another" in HttpAuth(**service.paths)._ask("user", QUERY).error


def test_a_silent_service_times_out(service):
    done = threading.Event()
    service.answer = lambda _: done.wait() and "allow"
    assert "timed out" in HttpAuth(**service.paths, request_timeout=0.02)._ask("user", "").error
    done.set()


def test_proxy_variables_are_ignored(service, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        assert HttpAuth(**service.paths)._ask("user", QUERY).is_allowed


@pytest.mark.parametrize(
    ("answer", "cache_refusals", "count"),
    [("allow", False, 1), ("deny", False, 2), ("deny", True, 1), ("broken", True, 2)],
)
def test_the_cache_has_answers_until_they_expire(
    service, monkeypatch, answer, cache_refusals, count
):
    service.answer = lambda _: answer
    backend = HttpAuth(**service.paths, cache_ttl=5, cache_refusals=cache_refusals)
    for now, query, total in [
        (0, "a", 1),
        (4, "a", count),
        (4, "b", count + 1),
        (6, "a", count + 2),
    ]:
        monkeypatch.setattr(http_auth, "monotonic", lambda now=now: now)
        backend._ask("user", query)
        assert len(service.requests) == total


def test_the_cache_is_bounded(service, monkeypatch):
    monkeypatch.setattr(http_auth, "MAX_CACHED", 2)
    backend = HttpAuth(**service.paths, cache_ttl=60)
    for query in "abc":
        backend._ask("user", query)
    assert len(backend._cache) == 2


@pytest.mark.parametrize("chain", [(), ("ldap",), "internal", (("internal",) * 3,)])
def test_an_invalid_chain_is_rejected(chain):
    with pytest.raises(ValueError, match="auth_backends must be"):
        ServerSettings(auth_backends=chain)


@pytest.mark.full
def test_a_broker_without_the_backend_does_not_import_it():
    program = (
        "import sys, minibroker.node.options, minibroker.server.hosting\n"
        "assert 'minibroker.server.http_auth' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
