"""The message history shows how the tasks of a real Celery worker ended."""

from contextlib import closing

import pytest

from minibroker import Broker

from ...management.api_client import ApiClient
from ...support.waiting import wait_until
from .workers import Application

pytestmark = pytest.mark.filterwarnings("default")  # third-party warnings


def assert_each_attempt_has(api, task_id, exception):
    def attempts():
        return api.get(f"/history?header=id={task_id}")["messages"][::-1]

    expected = [{"exception": exception.format(number)} for number in range(6)]
    wait_until(lambda: [row.get("failure") for row in attempts()] == expected)
    assert [row["outcome"] for row in attempts()] == ["retried"] * 5 + ["failed"]
    assert "in flaky" in api.get(f"/history/%2F/{attempts()[-1]['id']}")["failure"]["traceback"]


def test_results_and_events_each_report_retries_and_failures(tmp_path):
    with (
        Broker(history=1000) as broker,
        broker.listen(port=0, management=0) as server,
        closing(Application(server.url, "shop", tmp_path)) as application,
    ):
        api = ApiClient(server.management_url)
        # Retry events are matched by their order, and two children could overtake each other.
        application.worker(concurrency=1)
        with_result = application.send("flaky", 9)
        only_events = application.send("flaky", 9, ignore_result=True)
        application.send("add", 1, 2, ignore_result=True)
        assert_each_attempt_has(api, with_result.id, "ValueError: attempt {}")
        assert_each_attempt_has(api, only_events.id, "ValueError('attempt {}')")
        wait_until(lambda: api.get("/history?outcome=succeeded")["matched"] == 1)
