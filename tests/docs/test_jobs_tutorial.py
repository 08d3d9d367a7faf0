"""Follows docs/jobs/tutorial.md step by step, and checks the output that it shows."""

from __future__ import annotations

import re
import signal
from functools import partial

import pytest

from ..support.waiting import TIMEOUT, wait_until
from .manual import example, examples, read
from .terminals import Terminals
from .test_shell_blocks import commands_of, matches

pytestmark = pytest.mark.integration

PAGE = "docs/jobs/tutorial.md"
block = partial(example, PAGE)


@pytest.fixture
def terminals(tmp_path):
    with Terminals(PAGE, tmp_path) as terminals:
        yield terminals


def steps(containing):
    """Return the commands of a console block, each with its output."""
    (found,) = [each for each in examples(PAGE) if containing in each.text]
    return commands_of(found)


def follow(terminals, containing):
    for command, expected in steps(containing):
        output = terminals.run(command)
        assert matches(expected, output), output


def receipts():
    """Return the lines that the worker prints, according to the prose."""
    return re.findall(r"The worker prints `(.*?)`", read(PAGE))


def run_until_a_job_has_failed(terminals):
    (template, _), (start, started) = steps("$ python worker.py")
    terminals.run(template)
    worker = terminals.start(start)
    worker.wait_for_output(started)

    follow(terminals, "send.py 1")
    worker.wait_for_output(receipts()[0])

    follow(terminals, "send.py 2")
    log = block("WARNING")
    worker.wait_for_output(log.splitlines()[-1])
    assert matches(started + receipts()[0] + log, worker.output()), worker.output()

    ((command, listing),) = steps("minibroker jobs")
    wait_until(lambda: matches(listing, terminals.run(command)), partial(terminals.run, command))
    return worker


def retry_and_stop(terminals, worker):
    follow(terminals, "minibroker retry")
    worker.wait_for_output(receipts()[1])
    worker.send_signal(signal.SIGINT)
    assert worker.process.wait(TIMEOUT) == 0


def test_a_failed_job_is_found_and_retried(terminals):
    terminals.up(block("minibroker up"))
    retry_and_stop(terminals, run_until_a_job_has_failed(terminals))
    assert "deleted" in terminals.run(block("minibroker down"))


def test_the_tutorials_test_passes(terminals):
    follow(terminals, "$ pytest")


@pytest.mark.full
def test_the_steps_are_the_same_without_a_server(terminals):
    names = "BROKER_URL", "MINIBROKER_URL"
    values = terminals.run(f"{block('export')}printenv {' '.join(names)}").splitlines()
    terminals.environment.update(zip(names, values, strict=True))
    worker = run_until_a_job_has_failed(terminals)
    with terminals.start("minibroker page --port 0") as page:
        page.wait_for_output("http://")
    retry_and_stop(terminals, worker)


@pytest.mark.full
def test_the_web_ui_shows_the_traceback_and_retries_the_job(terminals, open_page):
    url = terminals.up(block("minibroker up"))
    worker = run_until_a_job_has_failed(terminals)
    page = open_page(url)
    page.get_by_role("link", name="Queues", exact=True).click()
    page.get_by_role("link", name="receipts", exact=True).first.click()
    page.get_by_role("list", name="Failed jobs").locator(".message-row").click()
    page.get_by_role("region", name="Traceback").get_by_text("in send_receipt").wait_for()
    terminals.run(steps("minibroker retry")[0][0])
    page.get_by_role("button", name="Retry job").click()
    worker.wait_for_output(receipts()[1])
