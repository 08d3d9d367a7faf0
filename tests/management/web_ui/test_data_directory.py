"""`minibroker page` for a data directory, in a browser."""

from __future__ import annotations

import subprocess
import sys

import pytest

from minibroker import shared
from minibroker_client import Connection

expect = pytest.importorskip("playwright.sync_api").expect


def test_the_web_ui_shows_a_closed_directory_and_follows_its_clients(open_page, tmp_path):
    with Connection(tmp_path.as_uri()) as connection:
        connection.SimpleQueue("jobs").put("hello")
    command = [sys.executable, "-m", "minibroker", "page", "--url", tmp_path.as_uri()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            page = open_page(process.stdout.readline().split()[1])
            expect(page.get_by_role("link", name="queue jobs, 1 message")).to_be_visible()
            with Connection(f"{tmp_path.as_uri()}?shared=true") as connection:
                connection.SimpleQueue("jobs").put("again")
            page.get_by_role("link", name="queue jobs, 2 messages").click()
            expect(page.get_by_text("hello")).to_be_visible()
        finally:
            process.terminate()
    shared.stop_if_idle(tmp_path)
