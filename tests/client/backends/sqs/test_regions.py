"""The region of a URL with a host."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from minibroker.common.advice import UsageWarning
from minibroker_client.backends.sqs.clients import region_of_host
from minibroker_client.backends.sqs.requests import Forbidden, Rejected

from ..drivers import bodies, declare, lease, put

FORMER, CONFIGURED = "us-east-1", "eu-west-1"
WRONG_REGION = Rejected("", "SignatureDoesNotMatch")
DENIED = Forbidden("", "AccessDenied")


@pytest.mark.parametrize(
    ("host", "configured", "region"),
    [
        ("sqs.eu-west-3.amazonaws.com", CONFIGURED, "eu-west-3"),
        ("sqs.us-east-1.amazonaws.com", CONFIGURED, "us-east-1"),
        ("sqs-fips.us-west-2.api.aws", None, "us-west-2"),
        ("sqs.cn-north-1.amazonaws.com.cn", None, "cn-north-1"),
        ("vpce-1-a.sqs.eu-west-3.vpce.amazonaws.com", None, "eu-west-3"),
        ("eu-west-3.queue.amazonaws.com", None, "eu-west-3"),
        ("queue.amazonaws.com", CONFIGURED, "us-east-1"),
        ("sqs.eu-west-3.localhost", None, FORMER),
        ("localhost", FORMER, FORMER),
    ],
)
def test_a_known_region_needs_no_request(host, configured, region):
    assert region_of_host(host, configured, pytest.fail, "facts") == region


@pytest.mark.parametrize(
    ("former", "configured", "region", "warns"),
    [
        ([], [], CONFIGURED, False),
        ([], ["q"], CONFIGURED, False),
        (["other"], ["facts"], CONFIGURED, False),
        (WRONG_REGION, DENIED, CONFIGURED, False),
        (DENIED, DENIED, CONFIGURED, False),
        (["facts"], ["facts"], FORMER, False),
        (["q"], [], FORMER, True),
        (["facts"], ["q"], FORMER, True),
        (["facts", "q"], ["facts"], FORMER, True),
        (DENIED, WRONG_REGION, FORMER, True),
    ],
)
def test_the_configured_region_is_used_unless_the_queues_are_in_us_east_1(
    former, configured, region, warns
):
    def list_queues(asked):
        if isinstance(answer := former if asked == FORMER else configured, Exception):
            raise answer
        return [f"http://localhost/1/{name}" for name in answer]

    with pytest.warns(UsageWarning, match="option 'region'") if warns else nullcontext():
        assert region_of_host("localhost", CONFIGURED, list_queues, "facts") == region


def test_queues_stored_in_us_east_1_stay_reachable(open_driver, monkeypatch):
    monkeypatch.setenv("AWS_DEFAULT_REGION", CONFIGURED)
    assert open_driver().client.meta.region_name == CONFIGURED
    released = open_driver(region=FORMER)
    declare(released)
    put(released, b"stored")
    with pytest.warns(UsageWarning, match="option 'region'"):
        assert bodies(lease(open_driver(create=False))) == [b"stored"]
