"""Retries when SQS is throttling or not yet consistent. These tests need no SQS server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import boto3
import pytest
from botocore import exceptions
from botocore.stub import Stubber

from minibroker_client.backends.sqs import requests
from minibroker_client.backends.sqs.requests import QueueGone, Requests
from minibroker_client.remote.driver import DriverError

if TYPE_CHECKING:
    from collections.abc import Iterator

URL = "http://sqs/1/q"
DELETE = "delete_message_batch"


class Service:
    """A boto3 client with stubbed SQS responses."""

    def __init__(self) -> None:
        keys = {"aws_access_key_id": "k", "aws_secret_access_key": "s"}
        self.client: Any = boto3.client("sqs", region_name="eu-west-3", **keys)
        self.stub = Stubber(self.client)
        self.stub.activate()
        self.requests = Requests(exceptions)

    def fails(self, code: str, times: int = 1, operation: str = "get_queue_url") -> None:
        for _ in range(times):
            self.stub.add_client_error(operation, code, "so it is")

    def answers(self, operation: str, answer: dict[str, Any], *ids: str) -> None:
        entries = [{"Id": each, "ReceiptHandle": each} for each in ids]
        asked = {"QueueUrl": URL, "Entries": entries} if ids else None
        self.stub.add_response(operation, answer, asked)

    def url(self) -> Any:
        return self.requests.call(self.client.get_queue_url, QueueName="q")["QueueUrl"]


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    monkeypatch.setattr(requests, "RETRY_DELAYS", (0.0, 0.0))
    service = Service()
    yield service
    service.stub.assert_no_pending_responses()
    service.client.close()


def failed(number: str, is_senders: bool) -> dict[str, Any]:
    return {"Id": number, "SenderFault": is_senders, "Code": "Code", "Message": f"no {number}"}


THROTTLED = ["RequestThrottled", "OverLimit", "ThrottlingException", "KMS.ThrottlingException"]


@pytest.mark.parametrize("code", THROTTLED)
def test_a_throttled_request_is_retried(service: Service, code: str) -> None:
    service.fails(code, 2)
    service.answers("get_queue_url", {"QueueUrl": URL})
    assert service.url() == URL
    service.fails(code, 3)
    with pytest.raises(DriverError, match="so it is"):
        service.url()


def test_other_errors_are_raised_immediately(service: Service) -> None:
    service.fails("AccessDenied")
    with pytest.raises(DriverError, match="SQS: .*AccessDenied.*so it is"):
        service.url()


def test_a_just_created_queue_may_not_be_available_yet(service: Service) -> None:
    service.requests.mark_new("q")
    service.fails("QueueDoesNotExist", 2)
    service.answers("get_queue_url", {"QueueUrl": URL})
    assert service.url() == URL
    service.requests.unmark_new("q")
    service.fails("AWS.SimpleQueueService.NonExistentQueue")
    with pytest.raises(QueueGone):
        service.url()


def test_only_entries_that_fail_by_a_fault_of_sqs_are_resent(service: Service) -> None:
    answer = {"Successful": [], "Failed": [failed("0", True), failed("1", False)]}
    service.answers(DELETE, answer, "0", "1", "2")
    service.answers(DELETE, {"Successful": [{"Id": "1"}], "Failed": []}, "1")
    entries = [{"Id": each, "ReceiptHandle": each} for each in "012"]
    delete = service.client.delete_message_batch
    assert service.requests.call_batch(delete, URL, entries) == [failed("0", True)]


def test_a_persistent_sqs_fault_is_raised(service: Service) -> None:
    for _ in range(3):
        service.answers(DELETE, {"Successful": [], "Failed": [failed("0", False)]}, "0")
    entries = [{"Id": "0", "ReceiptHandle": "0"}]
    with pytest.raises(DriverError, match="SQS: Code: no 0"):
        service.requests.call_batch(service.client.delete_message_batch, URL, entries)


@pytest.mark.parametrize("code", THROTTLED)
def test_a_throttled_entry_is_resent_even_as_the_senders_fault(service: Service, code: str) -> None:
    service.answers(DELETE, {"Successful": [], "Failed": [failed("0", True) | {"Code": code}]}, "0")
    service.answers(DELETE, {"Successful": [{"Id": "0"}], "Failed": []}, "0")
    entries = [{"Id": "0", "ReceiptHandle": "0"}]
    assert service.requests.call_batch(service.client.delete_message_batch, URL, entries) == []
