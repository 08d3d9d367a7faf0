"""The web UI's navigation, lists and dialogs work from the keyboard."""

from __future__ import annotations

import pytest

expect = pytest.importorskip("playwright.sync_api").expect


def tab_to(page, target):
    """Press Tab until the target has the focus."""
    expect(target).to_be_visible()
    for _ in range(40):
        page.keyboard.press("Tab")
        if target.evaluate("it => it === document.activeElement"):
            return
    pytest.fail(f"Tab does not reach {target}")


def test_an_exchange_is_declared_without_a_mouse(open_page, url, broker):
    page = open_page(url)
    tab_to(page, page.get_by_role("navigation").get_by_role("link", name="Exchanges"))
    page.keyboard.press("Enter")
    declare = page.get_by_role("button", name="Declare an exchange")
    tab_to(page, declare)
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog").get_by_label("Name")).to_be_focused()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(declare).to_be_focused()
    page.keyboard.press("Enter")
    page.keyboard.type("orders/eu\n")
    expect(page.get_by_role("heading", name="orders/eu")).to_be_visible()
    expect(page.get_by_role("main")).to_be_focused()
    tab_to(page, page.get_by_role("button", name="Delete exchange"))
    page.keyboard.press("Enter")
    expect(page.get_by_role("button", name="Cancel")).to_be_focused()
    assert "orders/eu" in broker.vhosts["/"].exchanges


def test_a_list_keeps_the_focus_while_it_is_filtered_and_sorted(open_page, url, channel):
    for name in ("orders.eu", "orders.us", "payments"):
        channel.declare_exchange(name)
    page = open_page(f"{url}/#/exchanges")
    tab_to(page, page.get_by_role("link", name="Skip to content"))
    expect(page.get_by_role("link", name="payments")).to_be_visible()
    page.keyboard.press("Enter")
    page.keyboard.type("/orders")
    names = page.locator("tbody td:first-child")
    expect(names).to_have_text(["orders.eu", "orders.us"])
    sort = page.get_by_role("button", name="Name")
    tab_to(page, sort)
    page.keyboard.press("Enter")
    expect(names).to_have_text(["orders.us", "orders.eu"])
    expect(sort).to_be_focused()


def test_the_phone_menu_is_one_row_until_it_is_opened(open_page, url):
    page = open_page(url, viewport={"width": 390, "height": 844})
    menu, navigation = page.get_by_role("button", name="Menu"), page.get_by_role("navigation")
    tab_to(page, menu)
    expect(navigation).to_be_hidden()
    assert page.get_by_role("banner").bounding_box()["height"] < 60
    page.keyboard.press("Enter")
    tab_to(page, navigation.get_by_role("link", name="Overview"))
    page.keyboard.press("Escape")
    expect(navigation).to_be_hidden()
    expect(menu).to_be_focused()
    page.keyboard.press("Enter")
    tab_to(page, navigation.get_by_role("link", name="Channels"))
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="Channels")).to_be_visible()
    expect(navigation).to_be_hidden()
