"""The web UI's overview of an empty broker."""

from __future__ import annotations

import subprocess
import sys

import pytest

from minibroker.version import __version__

expect = pytest.importorskip("playwright.sync_api").expect


def program_for(page, client):
    button = page.get_by_role("button", name=client, exact=True)
    button.click()
    expect(button).to_have_attribute("aria-pressed", "true")
    return page.get_by_label("Example program").inner_text()


def run(program):
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_an_empty_broker_shows_its_urls_and_programs_that_work(open_page, broker):
    with broker.listen(management=0, mqtt=0, stomp=0) as server:
        page = open_page(server.management_url)
        heading = page.get_by_role("heading", name=f"MiniBroker {__version__} is running")
        expect(heading).to_be_visible()
        ports = {each.protocol: each.port for each in broker._listeners}
        urls = [f"{each}://localhost:{ports[each]}" for each in ("amqp", "mqtt", "stomp", "http")]
        expect(page.locator(".welcome dd code")).to_have_text(urls)
        run("\n".join([program_for(page, it) for it in ("pika", "Kombu", "MiniBroker client")]))
        expect(page.get_by_role("link", name="queue hello, 3 messages")).to_be_visible()


def test_the_program_uses_the_login_and_virtual_host_but_omits_the_password(open_page, url, broker):
    broker.add_vhost("shop/eu")
    broker.add_user("ada@shop", "monitoring", password="secret")
    broker.set_permissions("ada@shop", "shop/eu")
    page = open_page(url)
    page.get_by_label("User").fill("ada@shop")
    page.get_by_label("Password").fill("secret")
    page.get_by_role("button", name="Log in").click()
    program = program_for(page, "pika")
    assert "secret" not in program
    run(program.replace("PASSWORD", "secret"))
    expect(page.get_by_role("link", name="queue hello, 1 message")).to_be_visible()
