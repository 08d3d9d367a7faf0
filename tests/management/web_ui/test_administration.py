"""The administration forms, and the import and export of definitions."""

import json

import pytest

from minibroker import Broker
from minibroker.management.definitions import export_definitions, import_definitions

expect = pytest.importorskip("playwright.sync_api").expect
BIG = 2**62 + 1
ACCESS = {"user": "ann", "vhost": "shop", "write": "a\rb", "read": ""}
SHOP = {
    "vhosts": [
        {"name": "shop", "description": "a\r\nb", "tags": ["eu"], "protected_from_deletion": True}
    ],
    "users": [
        {
            "name": "ann",
            "password": "a",
            "tags": "a,b",
            "limits": {"max-connections": 2, "max-channels": 3},
        }
    ],
    "permissions": [{**ACCESS, "configure": " a "}],
    "topic_permissions": [{**ACCESS, "exchange": "amq.topic"}],
    "policies": [
        {
            "vhost": "shop",
            "name": "limit",
            "pattern": "",
            "priority": BIG,
            "definition": {"max-length-bytes": BIG, "dead-letter-routing-key": "a\rb"},
        }
    ],
}


@pytest.fixture
def broker():
    with Broker(history=100) as broker:
        import_definitions(broker, SHOP, guest_stays=True)
        broker.set_permissions("guest", "shop")
        yield broker


def submit(page, action):
    page.get_by_role("dialog").get_by_role("button", name=action).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_every_form_lists_the_virtual_hosts_and_users(open_page, url, broker):
    page = open_page(url)
    vhost = page.get_by_role("combobox", name="Virtual host")
    buttons = {
        "queues": "Declare a queue", "exchanges": "Declare an exchange", "try": "Show routing",
        "messages": "Filters", "policies": "Add a policy", "permissions": "Add a permission",
    }  # fmt: skip
    for view, button in buttons.items():
        page.goto(f"{url}/#/{view}")
        page.get_by_role("button", name=button).click()
        expect(vhost.get_by_role("option")).to_contain_text(["/", "shop"])
    page.get_by_role("combobox", name="User").select_option("ann")
    submit(page, "Add")
    assert "/" in broker.users.get("ann").permissions


def test_saving_an_unedited_form_changes_nothing(open_page, url, broker):
    before, page = export_definitions(broker), open_page(url)
    rows = {"users": "ann", "policies": "limit", "permissions": "ann", "vhosts": "shop"}
    for view, name in rows.items():
        page.goto(f"{url}/#/{view}")
        expect(page.locator(f"a[href='#/{view}'][aria-current]")).to_be_visible()
        page.get_by_role("row", name=name).get_by_role("button", name="Edit").click()
        submit(page, "Save")
        assert export_definitions(broker) == before, view


def test_the_export_keeps_large_integers(open_page, url, broker):
    page = open_page(f"{url}/#/definitions")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert download.value.path().read_text() == json.dumps(export_definitions(broker), indent=2)


def test_an_import_lists_skipped_and_inactive_items(open_page, url):
    definitions = {
        "exchanges": [{"vhost": "/", "name": "amq.mine"}],
        "parameters": [{"vhost": "/", "component": "shovel", "name": "<b>s", "value": {}}],
    }
    file = {"name": "a.json", "mimeType": "text/plain", "buffer": json.dumps(definitions).encode()}
    warnings = ["amq.mine", "shovel '<b>s' in vhost '/' has no effect"]
    page = open_page(f"{url}/#/definitions")
    page.set_input_files("input[type=file]", file)
    expect(page.locator("dialog .callout")).to_contain_text(warnings)
    submit(page, "Import")
    expect(page.locator("main .callout")).to_contain_text(warnings)
    page.get_by_role("link", name="Policies").click()
    expect(page.locator("main .callout")).to_have_count(1)
    expect(page.locator("main .callout")).to_contain_text("use a bridge")
