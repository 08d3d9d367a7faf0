"""The handover of a login between tabs, and the broker's title, which appears after the login."""

from __future__ import annotations

import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

from minibroker import Broker
from minibroker.management import app
from minibroker.server import ServerSettings

expect = pytest.importorskip("playwright.sync_api").expect

from .test_layout import CHECKS  # noqa: E402 -- requires Playwright

# Records the messages that a tab sends to other tabs.
RECORD = """{
  window.sent = [];
  const post = BroadcastChannel.prototype.postMessage;
  BroadcastChannel.prototype.postMessage = function (message) {
    sent.push(message.type);
    post.call(this, message);
  };
}"""


@pytest.fixture
def ada(broker):
    broker.add_user("ada", "administrator", password="secret")
    broker.set_permissions("ada", "/")


def log_in(page, password="secret"):
    page.get_by_label("User").fill("ada")
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()
    expect_heading(page, "Overview")
    return page


def new_tab(page, url):
    tab = page.context.new_page()
    tab.add_init_script(RECORD)
    tab.goto(url)
    return tab


def expect_heading(page, name):
    expect(page.get_by_role("heading", name=name, level=1)).to_be_visible()


def stored(page):
    return page.evaluate("[...Object.values(sessionStorage), ...Object.values(localStorage)]")


def test_a_new_tab_takes_the_login_and_stores_nothing(open_page, url, ada):
    tab = new_tab(log_in(open_page(url)), f"{url}/#/users")
    expect(tab.get_by_role("table")).to_contain_text("ada")
    assert stored(tab) == tab.context.cookies() == tab.evaluate("indexedDB.databases()") == []
    tab.reload()
    expect_heading(tab, "Users")


def test_the_only_tab_stays_logged_in_after_a_reload(open_page, url, ada):
    page = log_in(open_page(url))
    page.reload()
    expect_heading(page, "Overview")


def test_a_login_is_passed_on_after_the_first_tab_has_closed(open_page, url, ada):
    first = log_in(open_page(url))
    second = new_tab(first, url)
    expect_heading(second, "Overview")
    first.close()
    expect_heading(new_tab(second, url), "Overview")


def test_the_automatic_guest_login_is_not_stored(open_page, url):
    tab = new_tab(open_page(url), url)
    expect_heading(tab, "Overview")
    assert (tab.evaluate("sent"), stored(tab)) == (["request"], [])


def test_logging_out_logs_out_every_tab(open_page, url, ada):
    first = log_in(open_page(url))
    second = new_tab(first, url)
    second.get_by_role("button", name="Log out").click()
    for page in (first, second):
        expect_heading(page, "Log in")
        assert not any(stored(page))
        page.reload()
        expect_heading(page, "Log in")


def test_a_tab_that_has_logged_out_does_not_request_a_login(open_page, url, ada):
    first = log_in(open_page(url))
    second = new_tab(first, url)
    second.get_by_role("button", name="Log out").click()
    log_in(first)
    second.reload()
    expect_heading(second, "Log in")
    assert second.evaluate("sent") == []


def test_a_stale_login_of_another_tab_is_ignored(open_page, url, broker, ada):
    stale = log_in(open_page(url))
    stale.route("**/api/live?*", lambda route: route.abort())  # or it would notice the change
    stale.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    expect(stale.locator("#state")).to_have_text("Offline")
    broker.add_user("ada", "administrator", password="changed")
    tab = stale.context.new_page()
    with tab.expect_response(lambda it: it.url.endswith("/whoami") and it.status == 401):
        tab.goto(url)
    expect_heading(tab, "Log in")
    expect(tab.get_by_text("Login failed")).to_have_count(0)
    log_in(tab, "changed")
    expect_heading(new_tab(tab, url), "Overview")


def test_brokers_under_different_prefixes_do_not_share_a_login(open_page, hosted, broker, ada):
    delegator, server = hosted
    with Broker() as other:
        other.add_user("ada", "administrator", password="other")
        delegator.current = Starlette(routes=[Mount("/a", app(broker)), Mount("/b", app(other))])
        first = log_in(open_page(f"{server.url}/a/"))
        logins = set()
        first.context.on(
            "request", lambda it: "/b/api/" in it.url and logins.add(it.headers["authorization"])
        )
        second = new_tab(first, f"{server.url}/a/")
        expect_heading(second, "Overview")
        first.goto(f"{server.url}/b/")  # it has stored the login of /a, and `second` offers it
        log_in(first, "other")
        assert logins == {"Basic YWRhOm90aGVy"}  # ada:other
        first.get_by_role("button", name="Log out").click()
        first.goto(f"{server.url}/a/")
        expect_heading(first, "Overview")
        expect_heading(second, "Overview")


def test_the_title_is_shown_as_text_and_only_while_logged_in(open_page, broker, ada):
    title = "shop/<b>fix</b>"
    with broker.listen(management=0, settings=ServerSettings(title=title)) as server:
        page = open_page(server.management_url)
        expect(page).to_have_title("Log in · MiniBroker")
        assert "shop" not in page.content()
        assert "shop" not in page.request.get(f"{server.management_url}/page/about.json").text()
        log_in(page)
        expect(page.get_by_role("banner").get_by_text(title)).to_be_visible()
        page.get_by_role("link", name="Queues", exact=True).click()
        expect(page).to_have_title(f"{title} · Queues · MiniBroker")
        page.get_by_role("button", name="Log out").click()
        expect(page).to_have_title("Log in · MiniBroker")
        assert "shop" not in page.content()


def test_a_long_title_leaves_room_for_the_navigation(open_page, broker):
    title = "shop/.worktrees/" + "fix_0123456789/" * 20
    with broker.listen(management=0, settings=ServerSettings(title=title)) as server:
        page = open_page(f"{server.management_url}/#/queues")
        expect(page.get_by_title(title)).to_be_visible()
        expect(page.get_by_role("link", name="Definitions")).to_be_in_viewport()
        page.set_viewport_size({"width": 390, "height": 844})
        assert page.evaluate(CHECKS) == []
        expect(page.get_by_role("button", name="Menu")).to_be_in_viewport(ratio=1)


def test_a_broker_without_a_title_shows_none(open_page, url):
    page = open_page(url)
    expect(page.get_by_text("There are no queues yet")).to_be_visible()
    expect(page).to_have_title("Overview · MiniBroker")
    expect(page.locator("#broker-title")).to_have_count(0)
