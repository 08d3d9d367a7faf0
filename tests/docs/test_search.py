"""The search of the site that `make docs` has built, in a browser."""

from __future__ import annotations

from urllib.parse import quote

import pytest

from ..support.installed import missing
from .test_python_blocks import ROOT

pytestmark = pytest.mark.integration

QUESTIONS = {
    "how do I delay a message": "how-do-i client/patterns",
    "avoid duplicate messages": "how-do-i",
    "limit disk usage": "how-do-i embedding/disk-space",
    "how to back up my queues": "how-do-i embedding/durability",
    "can I lose messages in a power cut": "guarantees embedding/durability",
    "run in GitHub Actions": "how-do-i",
    "test a consumer crash": "how-do-i testing/fault-injection",
    "which URL should I use": "urls how-do-i",
    "what is different from RabbitMQ": "differences-from-rabbitmq",
    "how do I install it": "installation README",
    "enable SSL": "server/tls",
    "add a user with a password": "server/users",
    "retry failed messages with backoff": "jobs/workers jobs/retries",
    "use Celery without RabbitMQ": "embedding/celery testing/celery",
    "why is my message not delivered": "troubleshooting testing/test-kit",
    "fast forward time in a test": "testing/test-kit",
    "Prometheus metrics": "server/http-api",
    "reconnect after the connection is lost": "client/reconnecting",
    "share a queue between processes": "embedding/shared-directories",
    "maximum message size": "reference/limits backends/overview",
    "run a job every five minutes": "jobs/schedules how-do-i",
    "get the result of a job": "jobs/results how-do-i jobs/rpc",
    "send jobs from Flask": "jobs/production how-do-i",
    "connect to Redis Sentinel": "backends/redis backends/clusters",
}
"""Ordinary questions, and the pages that answer them."""


@pytest.fixture
def search_page(open_page):
    """Return a function that opens the results for a query, without a web server."""
    file = ROOT / "build/site/search.html"
    if not file.exists():
        missing("the site (built by `make docs`)")
    page = open_page(file.as_uri())

    def search(query):
        page.goto(f"{file.as_uri()}?q={quote(query)}")
        return page

    return search


def first_three(page):
    links = page.locator("#search-results a").all()[:3]
    return {link.get_attribute("href").removeprefix("docs/").split(".html")[0] for link in links}


def test_nine_in_ten_questions_are_answered_by_the_first_three_results(search_page):
    # Loading the page for each question would build the index each time.
    script = """questions => {
        const index = buildIndex();
        return questions.map(each => search(index, each).slice(0, 3).map(result => result.page));
    }"""
    results = search_page("").evaluate(script, list(QUESTIONS))
    missed = [
        question
        for (question, pages), found in zip(QUESTIONS.items(), results, strict=True)
        if not any(page.removeprefix("docs/") in pages.split() for page in found)
    ]
    assert len(missed) <= len(QUESTIONS) / 10, missed


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("x-max-length-bytes", "reference/arguments"),
        ("Broker.snapshot", "reference/api/broker"),
        ("basic.recover-async", "reference/amqp-coverage"),  # in a list that the build generates
        ("PRECONDITION_FAILED - inequivalent arg 'durable'", "troubleshooting"),
        ("promethues", "server/http-api"),
        ("pyinst", "installation"),
    ],
)
def test_names_errors_typos_and_prefixes_are_found(search_page, query, expected):
    assert expected in first_three(search_page(query))


def test_a_result_links_to_its_section(search_page):
    page = search_page("GitHub Actions")
    page.locator("#search-results a").first.click()
    assert page.locator(":target h2").inner_text().startswith("Run in GitHub Actions")


def test_a_query_without_results_is_shown_as_text(search_page):
    status = search_page("<zzqq>").locator("#search-status")
    assert status.inner_text() == "No page matches “<zzqq>”."
