"""Takes screenshots of the web UI under the load of `shop.py`.

    python -m tests.management.web_ui.screenshots                    # regenerates docs/images
    python -m tests.management.web_ui.screenshots --out DIR [VIEW…]  # desktop, phone, light, dark
    python -m tests.management.web_ui.screenshots --serve            # only runs the broker

It requires Chromium, and pngquant for docs/images. The manual's pictures use the fonts Inter and
JetBrains Mono.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from playwright.sync_api import sync_playwright

from ...support.waiting import wait_until
from .shop import get, running_shop

IMAGES = Path(__file__).parents[3] / "docs" / "images"
SIZES = {"desktop": {"width": 1440, "height": 900}, "phone": {"width": 390, "height": 844}}
MANUAL = ("messages", "message", "overview", "queue", "routing")
UNTIL_DRAWN = """async (main) => {
  const shown = () => main.lastChild?.key.description;
  while (shown() !== location.hash) await new Promise(requestAnimationFrame);
}"""


def views(url):
    """Return the URL fragment of each web UI view of the demo application, by name."""

    def message(query):
        # The Celery worker may still be busy with its first tasks.
        found = wait_until(lambda: get(url, f"history?{query}")["messages"], f"a match for {query}")
        return f"#/messages/%2F/{found[-1]['id']}"

    connection = next(
        it["name"] for it in get(url, "connections") if it.get("user_provided_name") == "billing"
    )
    lists = ("messages", "queues", "jobs", "exchanges", "connections", "channels", "errors")
    administration = ("users", "permissions", "vhosts", "policies", "definitions")
    return {
        "overview": "#/",
        **{name: f"#/{name}" for name in (*lists, *administration)},
        "message": message("queue=payments.retry.5s&count=9"),
        "task": message("queue=celery.failed&count=1"),
        "unroutable": message("outcome=unroutable&count=1"),
        "queue": "#/queues/%2F/search.index",
        "dead-letters": "#/queues/%2F/celery.failed",
        "exchange": "#/exchanges/%2F/orders",
        "routing": "#/try?vhost=%2F&exchange=orders&routing_key=order.eu.created",
        "connection": f"#/connections/{quote(connection, safe='')}",
    }


def show(page, url, fragment):
    """Open a view and wait until it has its data."""
    page.goto(f"{url}/{fragment}")
    page.locator("main").evaluate(UNTIL_DRAWN)
    page.locator("#state.live").wait_for()
    page.get_by_text("Loading …").first.wait_for(state="detached")


def _open(browser, url, fragment, viewport):
    page = browser.new_page(viewport=viewport, reduced_motion="reduce")
    page.on("pageerror", lambda error: sys.stderr.write(f"{fragment}: {error}\n"))
    show(page, url, fragment)
    page.wait_for_timeout(1000)  # for the parts of a view that load later
    return page


def _for_review(browser, url, fragments, directory):
    for name, fragment in fragments.items():
        page = _open(browser, url, fragment, SIZES["desktop"])
        for size, viewport in SIZES.items():
            page.set_viewport_size(viewport)
            for scheme in ("light", "dark"):
                page.emulate_media(color_scheme=scheme)
                page.wait_for_timeout(100)
                clip = {"x": 0, "y": 0, "width": 9999, "height": 2 * viewport["height"]}
                path = directory / f"{name}-{size}-{scheme}.png"
                page.screenshot(path=path, full_page=True, clip=clip)
        page.close()


def _wait_for_failures(page):
    """Wait until the first rows of the live tail include each kind of failure."""
    badges, failures = page.locator("main .badge"), {"unroutable", "dead-lettered", "1 retry"}
    wait_until(lambda: failures <= set(badges.all_inner_texts()[:11]), "each kind of failure")


def _for_manual(browser, url, fragments):
    for name in MANUAL:
        page, path = (
            _open(browser, url, fragments[name], SIZES["desktop"]),
            IMAGES / f"ui-{name}.png",
        )
        if name == "messages":
            _wait_for_failures(page)
        page.screenshot(path=path)
        page.close()
        subprocess.run(["pngquant", "--force", "--nofs", "--output", path, path], check=True)


def main():
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("views", nargs="*", help="view names or URL fragments (default: all)")
    parser.add_argument("--out", type=Path, help="the directory for the screenshots")
    parser.add_argument("--serve", action="store_true", help="only run the broker and its load")
    options = parser.parse_args()
    if options.views and not options.out:
        parser.error("views require --out")
    chromium = shutil.which("chromium-headless-shell") or "chromium"
    for program in () if options.serve else (chromium, *([] if options.out else ["pngquant"])):
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    with running_shop() as url:
        if options.serve:
            print(url, flush=True)  # noqa: T201 -- a command
            with suppress(KeyboardInterrupt):
                threading.Event().wait()
            return
        known = views(url)
        if unknown := [it for it in options.views if it not in known and not it.startswith("#")]:
            parser.error(f"unknown view {unknown[0]}; choose from {', '.join(known)}")
        chosen = {re.sub(r"\W+", "-", it).strip("-"): known.get(it, it) for it in options.views}
        with sync_playwright() as playwright:
            program = shutil.which(chromium)
            browser = playwright.chromium.launch(executable_path=program, args=["--no-sandbox"])
            if options.out:
                _for_review(browser, url, chosen or known, options.out)
            else:
                _for_manual(browser, url, known)


if __name__ == "__main__":
    main()
