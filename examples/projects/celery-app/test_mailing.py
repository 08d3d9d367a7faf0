from collections.abc import Iterator

import pytest
from celery import Celery
from celery.contrib.testing.worker import start_worker
from minibroker import ManualClock
from minibroker.kombu import use
from minibroker.testing import TestBroker
from minibroker.testing.celery import follow_clock

import mailing
from mailing import make_app, newsletter, send, welcome

ADA, BOB, EDITOR = "ada@example.com", "bob@example.com", "editor@example.com"


@pytest.fixture
def failures() -> list[OSError]:
    """Errors for the mail server to raise, one per attempt."""
    return []


@pytest.fixture
def emails(monkeypatch: pytest.MonkeyPatch, failures: list[OSError]) -> list[tuple[str, str]]:
    """The emails that the mail server received."""
    emails: list[tuple[str, str]] = []

    def deliver(to: str, subject: str) -> None:
        if failures:
            raise failures.pop()
        emails.append((to, subject))

    monkeypatch.setattr(mailing, "deliver", deliver)
    return emails


@pytest.fixture(params=["in process", "over AMQP"])
def app(request: pytest.FixtureRequest, broker: TestBroker) -> Iterator[Celery]:
    url = "minibroker+memory://" if request.param == "in process" else broker.url
    app = make_app(url, "cache+memory://")
    with use(broker), follow_clock(app, broker):
        yield app


@pytest.fixture
def worker(app: Celery) -> Iterator[None]:
    with start_worker(app, perform_ping_check=False):
        yield


@pytest.mark.usefixtures("worker")
def test_new_customer_gets_a_follow_up_after_20_minutes(
    broker: TestBroker, broker_clock: ManualClock, emails: list[tuple[str, str]]
) -> None:
    welcome(ADA)
    broker.settle()
    assert emails == [(ADA, "Welcome")]
    broker_clock.advance("20m")
    broker.settle()
    assert emails == [(ADA, "Welcome"), (ADA, "Can we help?")]


@pytest.mark.usefixtures("worker")
def test_email_is_retried_while_the_mail_server_is_down(
    broker: TestBroker,
    broker_clock: ManualClock,
    emails: list[tuple[str, str]],
    failures: list[OSError],
) -> None:
    failures += [ConnectionRefusedError("mail server is down")] * 2
    send.delay(ADA, "Your order")
    broker.settle()
    broker_clock.advance("19m")
    broker.settle()
    assert emails == []
    broker_clock.advance("1m")
    broker.settle()
    assert emails == [(ADA, "Your order")]


@pytest.mark.usefixtures("worker")
def test_editor_is_notified_after_the_newsletter_is_sent(
    broker: TestBroker, emails: list[tuple[str, str]]
) -> None:
    newsletter([ADA, BOB], "News")
    broker.settle()
    assert emails == [(ADA, "News"), (BOB, "News"), (EDITOR, "2 emails were sent")]


def test_urgent_emails_overtake_the_newsletter(
    app: Celery, broker: TestBroker, emails: list[tuple[str, str]]
) -> None:
    newsletter([ADA, BOB], "News")
    welcome(ADA)
    with start_worker(app, perform_ping_check=False):
        broker.settle()
    assert emails[0] == (ADA, "Welcome")
