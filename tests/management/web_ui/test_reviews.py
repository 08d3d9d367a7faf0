"""Forms show what they would destroy, and what would have no effect, before they act."""

import json

import pytest

from minibroker.management.definitions import export_definitions

expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def orders(broker, channel, publish):
    channel.declare_queue("orders", durable=True)
    for _ in range(10):
        publish("orders", b"x")
    return broker.vhosts["/"].queues["orders"]


def fill(page, **fields):
    for label, value in fields.items():
        page.get_by_role("dialog").get_by_label(label, exact=True).fill(value)


def click(page, name):
    page.get_by_role("dialog").get_by_role("button", name=name, exact=True).click()


def finish(page, name):
    click(page, name)
    expect(page.get_by_role("dialog")).to_have_count(0)


def click_in_row(page, row, name):
    cell = page.get_by_text(row, exact=True)
    page.get_by_role("row").filter(has=cell).get_by_role("button", name=name).click()


def test_a_policy_names_its_queues_and_their_losses(open_page, url, broker, orders, publish):
    broker.set_policy("roomy", "^orders$", {"max-length": 100}, priority=1)
    page = open_page(f"{url}/#/policies")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add a policy").click()
    fill(page, Name="tight", Pattern="^ord", Definition="max-length = 2")
    click(page, "Add")
    expect(dialog).to_contain_text("orders (policy roomy will apply)")
    expect(dialog).not_to_contain_text("drops")
    fill(page, Priority="2")  # an edit requires a new review
    dialog.get_by_role("button", name="Add").dblclick()
    expect(dialog).to_contain_text("Queue orders drops 8 of its 10 messages immediately.")
    assert orders.message_count == 10
    fill(page, Priority="0")
    click(page, "Add")
    finish(page, "Confirm")
    expect(page.get_by_role("row", name="roomy").get_by_role("link", name="orders")).to_be_visible()

    click_in_row(page, "roomy", "Delete")
    expect(dialog).to_contain_text("orders (policy tight will apply)")
    expect(dialog).to_contain_text("drops 8 of its 10")
    publish("orders", b"a higher count is shown first")
    click(page, "Delete")
    expect(dialog).to_contain_text("drops 9 of its 11")
    publish("orders", b"but a busy queue does not prevent the confirmation")
    finish(page, "Confirm")
    assert orders.message_count == 2

    broker._materialize_guest()
    broker.add_user("guest", "management")
    expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
    expect(page.get_by_role("row", name="tight")).to_be_visible()


def test_a_loss_that_appears_after_the_review_is_shown_first(open_page, url, broker, orders):
    broker.set_policy("roomy", "^orders$", {"max-length": 100}, priority=1)
    page = open_page(f"{url}/#/policies")
    click_in_row(page, "roomy", "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("orders (no policy will apply)")
    broker.set_policy("tight", "^orders$", {"max-length": 2})
    click(page, "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("drops 8 of its 10")
    assert orders.message_count == 10


def test_an_import_is_refused_or_lists_what_it_overwrites(open_page, url, broker, orders):
    def choose(definitions):
        content = json.dumps(definitions).encode()
        page.set_input_files(
            "#file", {"name": "a.json", "mimeType": "text/plain", "buffer": content}
        )

    broker._materialize_guest()
    broker.add_user("ann", "monitoring")
    broker.set_policy("cap", "^orders$", {"max-length": 10})
    before, page = export_definitions(broker), open_page(f"{url}/#/definitions")
    ann, guest = sorted(before["users"], key=lambda each: each["name"])
    refused = {
        "password_hash is not in RabbitMQ's format": {"password_hash": guest["password_hash"][:-4]},
        "it would leave no administrator": {"tags": ["management"]},
    }
    for reason, change in refused.items():
        choose({"users": [guest | change]})
        expect(page.locator(".notice.bad")).to_contain_text(reason)
        expect(page.get_by_role("dialog")).to_have_count(0)
    policy = before["policies"][0] | {"definition": {"max-length": 2}}
    choose({"users": [ann | {"tags": []}], "policies": [policy]})
    expect(page.locator("dialog li")).to_have_text(
        [
            "queue 'orders' in vhost '/' drops 8 of its 10 messages immediately",
            "user 'ann': tags from [\"monitoring\"] to []",
            "policy 'cap' in vhost '/': max-length from 10 to 2",
        ]
    )
    assert export_definitions(broker) == before
    finish(page, "Import")
    assert orders.message_count == 2


def test_user_forms_prevent_a_lockout_and_keep_a_new_password(open_page, url, broker):
    page = open_page(f"{url}/#/users")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add a user").click()
    fill(page, Name="a:b", Password="old", Tags="admin")
    click(page, "Add")
    expect(dialog.locator("li")).to_contain_text(["'a:b' cannot log in", "'admin' has no effect"])
    fill(page, Name="ann", Tags="management")
    finish(page, "Add")

    click_in_row(page, "guest", "Delete")
    expect(page.locator(".notice.bad")).to_contain_text("guest is the last administrator")
    click_in_row(page, "guest", "Edit")
    fill(page, Tags="management")
    click(page, "Save")
    expect(dialog.get_by_role("alert")).to_contain_text("guest is the last administrator")
    finish(page, "Cancel")

    click_in_row(page, "ann", "Edit")
    fill(page, Tags="administrator")
    broker.change_password("ann", "new")
    finish(page, "Save")
    assert broker.users.verify("ann", b"new")

    click_in_row(page, "ann", "Edit")
    fill(page, Password="newer")
    broker.add_user("ann", "management", password="new")
    finish(page, "Save")
    expect(page.get_by_role("row", name="ann")).to_contain_text("management")
    assert broker.users.verify("ann", b"newer")
    click_in_row(page, "ann", "Edit")
    fill(page, Tags="monitoring")
    broker.add_user("ann", "policymaker", password="new")
    click(page, "Save")
    expect(dialog.get_by_role("alert")).to_contain_text("Someone else has changed the field Tags")
    finish(page, "Cancel")

    click_in_row(page, "ann", "Delete")
    finish(page, "Delete")
    assert list(broker.users.by_name) == ["guest"]


def test_deleting_an_exchange_names_the_messages_that_it_holds(open_page, url, channel, publish):
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    publish("orders", b"x", "later", headers={"x-delay": 3_600_000})
    page = open_page(f"{url}/#/exchanges/%2F/later")
    page.get_by_role("button", name="Delete exchange").click()
    expect(page.get_by_role("dialog")).to_contain_text("messages or jobs that it holds: 1 now")
    finish(page, "Delete")
    assert "later" not in channel.vhost.exchanges


def test_the_queue_form_points_out_arguments_without_effect(open_page, url, broker):
    page = open_page(f"{url}/#/queues")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Declare a queue").click()
    expect(dialog).to_contain_text("x-dead-letter-exchange =")
    expect(dialog.get_by_role("option", name="/")).to_have_count(1)
    fill(page, Name="q", Arguments="message-ttl = 1\nx-mesage-ttl = 1")
    page.route("**/api/**", lambda route: route.abort())
    click(page, "Declare")
    expect(dialog.get_by_role("alert")).to_contain_text("did not respond")
    page.unroute("**/api/**")
    expect(dialog.get_by_role("alert")).to_be_hidden()
    click(page, "Declare")
    expect(dialog.locator("li")).to_contain_text(["did you mean 'x-message-ttl'?"] * 2)
    assert not broker.vhosts["/"].queues
    fill(page, Arguments="x-message-ttl = 1")
    finish(page, "Declare")
    assert broker.vhosts["/"].queues["q"].settings.message_ttl == 1


def test_a_full_queue_fails_the_routing_test_which_back_restores(
    open_page, url, broker, channel, orders
):
    broker.set_policy("full", "^orders$", {"max-length": 10, "overflow": "reject-publish"})
    channel.bind_queue("orders", "amq.fanout", "")
    page = open_page(f"{url}/#/try")
    page.get_by_label("Exchange").fill("amq.fanout")
    page.get_by_label("Headers").fill("a = 1\nb = 2")
    page.get_by_role("button", name="Show routing").click()
    failure = page.locator("main .callout.bad")
    expect(failure).to_contain_text("Queue orders would not accept the message: it is full")
    expect(page.locator("main .callout.ok")).to_have_count(0)
    failure.get_by_role("link", name="orders").click()
    expect(page.get_by_role("heading", name="orders")).to_be_visible()
    page.go_back()
    expect(failure).to_be_visible()
    expect(page.get_by_label("Exchange")).to_have_value("amq.fanout")
    expect(page.get_by_label("Headers")).to_have_value("a = 1\nb = 2")

    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_queue("orders", "later", "")
    page.get_by_label("Exchange").fill("later")
    page.get_by_label("Headers").fill("x-delay = 500")
    page.get_by_role("button", name="Show routing").click()
    expect(page.locator("main .callout.ok")).to_contain_text("to orders after a delay of 500 ms")
