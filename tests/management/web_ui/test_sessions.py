"""A login shows only its own user's data, and offers only the actions that the user may take."""

import subprocess
import sys

import pytest

from ..api_client import ApiClient

expect = pytest.importorskip("playwright.sync_api").expect

# Counts the requests, and holds back the responses to POST requests until `release()`.
INTERCEPT = """() => {
  const send = fetch;
  const released = new Promise((resolve) => (window.release = resolve));
  window.requests = 0;
  window.fetch = async (url, options) => {
    requests += url.startsWith("api/");
    const response = await send(url, options);
    if (url.endsWith("/publish")) await ((window.isHeld = true), released);
    return response;
  };
}"""


@pytest.fixture
def channel(broker, users):
    return broker.connect(user="ada").channel()


@pytest.fixture
def users(broker):
    broker.add_user("ada", "administrator", password="secret")
    broker.set_permissions("ada", "/")
    broker.add_user("bob", "management", password="secret")
    # A browser cannot parse this pattern.
    broker.set_permissions("bob", "/", configure="", write="(?i)^BOB", read="^bob")


def log_in(page, name, password="secret"):
    page.get_by_label("User").fill(name)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()


def expect_user(page, name):
    expect(page.get_by_title(f"Logged in as {name}")).to_have_text(name)


def expect_form(page):
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_the_next_user_sees_nothing_of_the_previous_one(open_page, url, users, channel, publish):
    channel.declare_queue("payroll")
    publish("payroll", b"salary 9000")
    page = open_page(f"{url}/#/queues/%2F/payroll")
    log_in(page, "ada")
    expect(page.get_by_text("salary 9000")).to_be_visible()
    tab = page.context.new_page()
    tab.goto(url)
    expect_user(tab, "ada")

    page.evaluate(INTERCEPT)
    page.get_by_role("button", name="Publish").click()
    page.get_by_role("dialog").get_by_role("button", name="Publish").click()
    page.wait_for_function("() => window.isHeld")
    tab.get_by_role("button", name="Log out").click()
    expect_form(page)
    expect(page.locator("dialog")).to_have_count(0)

    page.evaluate("release()")
    log_in(page, "bob")
    expect_user(page, "bob")
    expect(page.get_by_role("heading", name="Consumers").first).to_be_visible()
    assert "salary" not in page.content()
    expect(page.locator("#notices")).to_be_empty()


def test_views_and_buttons_follow_the_users_rights(open_page, url, broker, users, channel):
    for name in ("bob.events", "payroll"):
        channel.declare_exchange(name)
        channel.declare_queue(name)
        channel.bind_queue(name, "bob.events", "")
    broker.connect(user="bob")
    page = open_page(f"{url}/#/users")
    log_in(page, "bob")
    expect(page.get_by_text("requires a user with the administrator tag")).to_be_visible()
    expect(page.get_by_role("navigation")).not_to_contain_text("Administration")
    buttons = page.get_by_role("main").get_by_role("button")
    page.goto(f"{url}/#/exchanges/%2F/bob.events")
    expect(buttons).to_have_text(["Publish …", "Add binding …", "Remove …"])
    page.goto(f"{url}/#/exchanges/%2F/payroll")
    expect(page.get_by_text("No bindings.")).to_be_visible()
    expect(buttons).to_have_count(0)

    broker.set_permissions("bob", "/", configure=".*", write="", read="")
    expect(buttons).to_have_text(["Delete exchange …"])
    broker.add_user("bob", "monitoring,policymaker", password="secret")
    expect(page.get_by_role("navigation").get_by_role("link").last).to_have_text("Policies")
    page.goto(f"{url}/#/connections")
    expect(page.locator("tbody tr")).to_have_count(2)
    expect(page.get_by_role("button", name="Close")).to_have_count(1)


def test_guest_can_switch_user_and_a_revoked_login_ends(open_page, url, broker, users):
    broker.add_user("guest", "administrator", password="guest")
    page = open_page(f"{url}/#/vhosts")
    expect_user(page, "guest")
    page.get_by_role("button", name="Switch user").click()
    log_in(page, "ada")
    expect_user(page, "ada")
    page.reload()
    expect_user(page, "ada")
    with page.context.new_page() as tab:
        tab.goto(url)
        expect_user(tab, "ada")

    page.evaluate(INTERCEPT)
    broker.add_user("ada", "administrator", password="changed")
    expect(page.get_by_text("Your login is no longer valid")).to_be_visible()
    page.clock.install()
    before = page.evaluate("requests")
    page.clock.run_for(60_000)
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    assert page.evaluate("requests") == before
    log_in(page, "ada")
    expect(page.get_by_text("Login failed")).to_have_count(1)
    expect(page.get_by_text("no longer valid")).to_have_count(0)

    # Without the event stream, the next call notices.
    log_in(page, "ada", "changed")
    expect_user(page, "ada")
    page.route("**/api/live?*", lambda route: route.abort())
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    expect(page.locator("#state")).to_have_text("Offline")
    broker.delete_user("ada")
    page.get_by_role("button", name="Add a virtual host").click()
    page.get_by_label("Name").fill("shop")
    page.keyboard.press("Enter")
    expect_form(page)
    expect(page.locator("dialog")).to_have_count(0)
    page.unroute("**/api/live?*")
    page.get_by_role("button", name="Continue as guest").click()
    expect_user(page, "guest")


def test_a_proxy_has_a_fixed_login_and_stops_polling_when_it_is_revoked(
    open_page, url, broker, users
):
    command = [sys.executable, "-m", "minibroker", "page", "--url"]
    command.append(url.replace("://", "://ada:secret@"))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            page = open_page(process.stdout.readline().split()[1])
            expect_user(page, "ada")
            expect(page.get_by_role("banner").get_by_role("button")).to_have_count(0)
            broker.add_user("ada", "administrator", password="changed")
            expect(page.get_by_text("The broker rejected the login.")).to_be_visible()
        finally:
            process.terminate()


def test_the_broker_lists_the_names_that_a_user_may_not_use(url, broker, users, channel):
    broker.add_vhost("other")
    channel.declare_queue("bob.jobs")
    channel.declare_queue("payroll")
    (row,) = ApiClient(url, "bob", "secret").get("/whoami/access")
    assert (row["vhost"], row["denied"]["configure"]) == ("/", "all")
    assert {"amq.default", "payroll", "bob.jobs"} - set(row["denied"]["write"]) == {"bob.jobs"}
