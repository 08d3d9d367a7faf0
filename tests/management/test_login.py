"""Authentication, origin checks, and the access that each user tag grants."""

from __future__ import annotations

import pytest

from minibroker.management import app

from .api_client import ApiClient


def test_a_request_without_credentials_gets_a_challenge(url):
    answer = ApiClient(url, None)("GET", "/overview")
    assert (answer.status, answer.content) == (401, b"")
    assert answer.headers["www-authenticate"] == 'Basic realm="RabbitMQ Management"'


def test_a_wrong_password_is_rejected(url):
    answer = ApiClient(url, "guest", "wrong")("GET", "/overview")
    assert (answer.status, answer.reason) == (401, "Not_Authorized")


@pytest.mark.parametrize("header", ["Basic ?", "Basic Zm9v", "Bearer x", "Basic"])
def test_a_malformed_authorization_header_is_rejected(url, header):
    assert ApiClient(url, None)("GET", "/overview", authorization=header).status in {400, 401}


def test_a_user_without_a_tag_is_rejected(as_user):
    answer = as_user("app", "")("GET", "/overview")
    assert (answer.status, answer.reason) == (401, "Not management user")


def test_a_manager_sees_the_virtual_hosts_that_it_has_permissions_in(as_user, broker):
    broker.add_vhost("hers")
    api = as_user("ann")
    broker.set_permissions("ann", "hers")
    assert [each["name"] for each in api.get("/vhosts")] == ["hers"]
    answer = api("GET", "/queues/%2F")
    assert (answer.status, answer.reason) == (401, "User not authorised to access virtual host")
    assert "node" not in api.get("/overview")


def test_a_monitoring_user_sees_all_clients_but_queues_only_with_permissions(as_user, broker):
    broker.connect().channel().declare_queue(
        "q", durable=True, arguments={"x-queue-type": "quorum"}
    )
    api = as_user("eye", "monitoring")
    assert len(api.get("/vhosts")) == len(api.get("/connections")) == len(api.get("/channels")) == 1
    assert api.get("/overview")["object_totals"]["queues"] == 1
    assert api.get("/queues") == api.get("/exchanges") == api.get("/bindings") == []
    assert api("GET", "/queues/%2F/q").status == 401
    assert api.get("/queues/quorum/%2F/q/status")
    broker.set_permissions("eye", configure="", write="", read="")
    assert api.get("/queues/%2F/q")["name"] == "q"


@pytest.mark.parametrize("path", ["/vhosts/%2F", "/policies/%2F/p"])
def test_a_manager_sees_some_objects_only_in_lists(as_user, broker, path):
    api = as_user("ann")
    broker.set_permissions("ann")
    broker.set_policy("p", "", {"max-length": 1})
    assert api("GET", path).status == 401
    assert len(api.get(path.rpartition("/")[0])) == 1


def test_guest_is_rejected_if_the_host_header_is_not_local(api):
    port = api.url.rpartition(":")[2]
    answer = api("GET", "/overview", host=f"example.com:{port}")
    assert (answer.status, answer.reason) == (401, "User can only log in via localhost")
    for own in ("localhost", "127.0.0.1", "[::1]", "broker", "mq.default.svc.cluster.local"):
        assert api("GET", "/overview", host=f"{own}:{port}").status == 200, own


def test_other_users_may_use_any_host_header(as_user):
    assert as_user("ann")("GET", "/overview", host="mq.example.com").status == 200


def test_cross_origin_requests_are_rejected(api):
    own = api.url.removeprefix("http://")
    assert api("GET", "/overview", origin=f"http://{own}").status == 200
    for headers in (
        {"origin": "http://example.com"},
        {"origin": "null"},
        {"origin": "http://127.0.0.1:3000"},
        {"sec_fetch_site": "cross-site", "sec_fetch_mode": "no-cors"},
    ):
        assert api("GET", "/overview", **headers).status == 403, headers
    link = {"sec_fetch_site": "cross-site", "sec_fetch_mode": "navigate"}
    assert api("GET", "/overview", **link).status == 200


@pytest.mark.parametrize(
    "origins",
    [["https://example.com:8080"], ["HTTPS://Example.com:8080/"], "https://example.com:8080"],
)
def test_cors_headers_allow_only_the_configured_origins(broker, hosted, origins):
    delegator, server = hosted
    delegator.current = app(broker, origins=origins)
    api, page = ApiClient(server.url), "https://example.com:8080"
    preflight = {"access_control_request_headers": "authorization"}
    for answer in (
        api("OPTIONS", "/vhosts/v", origin=page, access_control_request_method="PUT", **preflight),
        api("PUT", "/vhosts/v", origin=page),
    ):
        assert answer.status < 300
        assert answer.headers["access-control-allow-origin"] == page
    other = api("GET", "/overview", origin="https://example.com")
    assert (other.status, other.headers.get("access-control-allow-origin")) == (403, None)


def test_the_login_endpoint_checks_a_password(url):
    api, right = ApiClient(url, None), "username=guest&password=guest"
    assert api("POST", "/login", right).json == "ok"
    assert api("POST", "/login", "username=guest&password=wrong").status == 401
    assert api("POST", "/login", right, host="mq.example.com").status == 401
