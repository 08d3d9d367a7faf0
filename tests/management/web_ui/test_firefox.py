"""The web UI's main flows in Debian's Firefox."""

import pytest

from .firefox import running_firefox

pytestmark = pytest.mark.full


def button(text, within=""):
    return f"{within}//button[starts-with(normalize-space(), '{text}')]"


@pytest.mark.usefixtures("third_party_server")
def test_a_user_reads_publishes_and_deletes_messages(url, broker, channel, publish, tmp_path):
    channel.declare_queue("orders")
    publish("orders", b'{"order": 1031}', content_type="application/json", headers={"shop": "Bern"})
    broker.add_user("ada", "administrator", password="pässword")
    broker.set_permissions("ada", "/")
    with running_firefox(tmp_path) as firefox:
        firefox.send("Navigate", url=url)
        firefox.fill("User", "ada")
        firefox.fill("Password", "pässword")
        firefox.click(button("Log in"))
        firefox.click("//nav/a[. = 'Queues']")
        firefox.click("//td/a[. = 'orders']")
        firefox.click("//button[@aria-label = 'Open message 1']")
        firefox.find("//li[contains(@class, 'open')][contains(., 'Bern')]")
        firefox.click("//button[@aria-label = 'Open message 1']")  # an open message pauses the list

        firefox.click(button("Publish"))
        firefox.fill("Body", "second order")
        firefox.click(button("Publish", "//dialog"))
        firefox.find("//li[contains(., 'second order')]")

        firefox.click("//li[contains(., '1031')]//input[@type = 'checkbox']")
        firefox.click("//button[starts-with(., 'Delete') and not(contains(., 'queue'))]")
        firefox.click(button("Delete", "//dialog"))
        firefox.find("//main[not(contains(., '1031'))][contains(., 'second order')]")

        firefox.click(button("Log out"))
        firefox.find("//body[.//h1 = 'Log in'][not(contains(., 'order'))]")
    queue = broker.connect(user="ada").channel().declare_queue("orders")
    assert queue.message_count == 1
