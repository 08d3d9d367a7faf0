"""Which broker is asked, and what is said when it does not answer."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.cli.remote.api import Api

if TYPE_CHECKING:
    from .conftest import Command


@pytest.mark.parametrize(
    ("url", "place"),
    [
        ("http://localhost", "localhost:15672"),
        ("broker:8080", "broker:8080"),
        ("broker", "broker:15672"),
        ("HTTP://u:p%2F@broker:1/api/", "broker:1"),
        ("https://broker", "broker:443"),
        ("http://[::1]:5", "[::1]:5"),
    ],
)
def test_a_url_is_read_as_it_was_meant(url: str, place: str) -> None:
    assert Api(url).place == place


@pytest.mark.parametrize("url", ["", " "])
def test_an_empty_url_does_not_stand_for_another_broker(url: str) -> None:
    with pytest.raises(ValueError, match="the URL is empty"):
        Api(url)


def test_the_environment_says_where_the_broker_is(
    ours: Command, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("MINIBROKER_URL", f"{ours.url}/api")
    assert main(["queues"]) == 0
    assert capsys.readouterr().out.startswith("name ")


def test_who_does_not_answer_is_named_and_the_status_is_2(
    nobody: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["status", "--url", nobody]) == 2
    assert f"cannot reach {nobody}" in capsys.readouterr().err


def test_the_port_of_amqp_is_told_apart(capsys: pytest.CaptureFixture[str]) -> None:
    with Broker() as broker:
        place = broker.listen(port=0).url.removeprefix("amqp://")
        assert main(["status", "--url", place]) == 2
    assert "the HTTP API has its own port, usually 15672" in capsys.readouterr().err
    assert main(["status", "--url", "amqp://u:hidden@localhost"]) == 2
    said = capsys.readouterr().err
    assert "amqp:// is not an HTTP API URL" in said
    assert "hidden" not in said


def test_a_page_on_a_port_that_there_is_not_is_wrong_usage(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["page", "--port", "70000"]) == 2
    assert capsys.readouterr().err == "minibroker page: --port 70000: must be between 0 and 65535\n"
