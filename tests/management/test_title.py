"""The `title` option, which names a broker in the web UI."""

from __future__ import annotations

import pytest

from minibroker.node.options import collect

from .api_client import ApiClient


@pytest.mark.parametrize(
    ("given", "shown"), [("shop/.worktrees/fix", "shop/.worktrees/fix"), ("caf\udce9", "caf?")]
)
def test_the_title_is_reported_only_after_the_login(broker, given, shown):
    settings = collect({"title": given}, {}).settings
    with broker.listen(management=0, settings=settings) as server:
        api, url = ApiClient(server.management_url), server.management_url
        assert api.get("/whoami")["minibroker_title"] == shown
        assert shown not in api.get("/overview")["cluster_name"]
        assert ApiClient(url, None)("GET", "/whoami").status == 401


def test_without_a_title_whoami_has_only_rabbitmqs_fields(api):
    assert set(api.get("/whoami")) == {"name", "tags", "is_internal_user"}
