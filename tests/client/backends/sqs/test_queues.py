"""Creating, finding and deleting SQS queues, and sending to them."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest
from botocore.exceptions import ClientError

from minibroker_client.backends.sqs import SQSDriver
from minibroker_client.backends.sqs.messages import MAX_BATCH_BYTES, queue_name
from minibroker_client.remote.driver import DriverError, QueueMissing, Refused

from ..drivers import bodies, declare, lease, outgoing
from .conftest import requests

if TYPE_CHECKING:
    from .conftest import OpenDriver


pytestmark = pytest.mark.usefixtures("no_retries")


def url_of(driver: SQSDriver, queue: str = "q") -> str:
    name = queue_name(queue, driver.prefix)
    found: str = driver.client.get_queue_url(QueueName=name)["QueueUrl"]
    return found


def test_an_existing_queue_is_unchanged(open_driver: OpenDriver) -> None:
    driver = open_driver(lease=7)
    declare(driver)
    declare(open_driver(lease=9))
    names = ["VisibilityTimeout", "MessageRetentionPeriod"]
    found = driver.client.get_queue_attributes(QueueUrl=url_of(driver), AttributeNames=names)
    assert found["Attributes"] == {"VisibilityTimeout": "7", "MessageRetentionPeriod": "1209600"}


def test_an_invalid_name_is_sanitized(open_driver: OpenDriver) -> None:
    driver = open_driver()
    name = "orders.grüß " + "x" * 90
    declare(driver, name)
    assert driver.put([outgoing(queue=name)]).refused == []
    [leased] = lease(driver, queue=name)
    assert (leased.queue, leased.message.body) == (name, b"hello")


def test_size_and_purge_exclude_leased_messages(driver: SQSDriver) -> None:
    driver.put([outgoing(b"%d" % number) for number in range(25)])
    held = lease(driver, limit=2)
    assert driver.size("q") == driver.purge("q") == 23
    assert driver.size("q") == 0
    driver.nack(held)
    assert driver.size("q") == 2


def test_a_queue_deleted_by_another_client_has_no_messages(
    driver: SQSDriver, open_driver: OpenDriver, caplog: pytest.LogCaptureFixture
) -> None:
    driver.put([outgoing()])
    leased = lease(driver)
    open_driver().delete("q")
    assert driver.ack(leased) == []
    assert lease(driver) == []
    driver.delete("q")
    assert not caplog.records  # the next refresh would cancel a consumer


@pytest.mark.parametrize(
    ("method", "arguments"),
    [("size", ()), ("is_empty", ()), ("purge", ()), ("lease_expired", (1, 0))],
)
def test_a_missing_queue_is_reported_with_its_sqs_name(
    driver: SQSDriver, open_driver: OpenDriver, method: str, arguments: tuple[int, ...]
) -> None:
    open_driver().delete("q")
    with pytest.raises(QueueMissing, match=f"'{driver.prefix}q' does not .* sqs:GetQueueUrl"):
        getattr(driver, method)("q", *arguments)


def test_without_create_queues_are_used_but_not_created_or_deleted(
    driver: SQSDriver, open_driver: OpenDriver
) -> None:
    user = open_driver(create=False)
    declare(user)
    declare(user, "not there")
    [refused] = user.put([outgoing(), outgoing(queue="not there")]).refused
    assert refused.place == 1
    assert f"{queue_name('not there', user.prefix)!r} does not exist in SQS" in refused.reason
    user.delete("q")
    assert bodies(lease(driver)) == [b"hello"]


def test_queues_may_be_given_by_their_urls(open_driver: OpenDriver) -> None:
    owner = open_driver()
    declare(owner)
    key = {"url": owner.urls["q"], "access_key_id": "k", "secret_access_key": "s"}
    user = open_driver(prefix="elsewhere", predefined_queues={"mine": key})
    declare(user, "mine")
    user.put([outgoing(b"hello", "mine")])
    assert bodies(lease(user, queue="mine")) == [b"hello"]
    user.delete("mine")
    assert owner.size("q") == 0
    assert user.size("mine") == 0


def test_without_create_declarations_are_local_to_the_process(open_driver: OpenDriver) -> None:
    one, other, creating = open_driver(create=False), open_driver(create=False), open_driver()
    one.topology.add("k", "v")
    assert other.topology.load() == {"k": "v"}
    assert creating.topology.load() == {}


def test_messages_sent_with_boto3_are_read(driver: SQSDriver) -> None:
    client, url = driver.client, url_of(driver)
    client.send_message(QueueUrl=url, MessageBody="plain text")
    attributes = {"kind": {"DataType": "String", "StringValue": "order"}}
    client.send_message(QueueUrl=url, MessageBody='{"n": 1}', MessageAttributes=attributes)
    found = {each.message.body: each.message.properties for each in lease(driver)}
    assert found[b"plain text"].content_type == "text/plain"
    assert found[b'{"n": 1}'].content_type == "application/json"
    assert found[b'{"n": 1}'].headers == {"kind": "order"}


def test_boto3_reads_body_and_properties(driver: SQSDriver) -> None:
    driver.put([outgoing(b'{"n": 1}', content_type="application/json", headers={"a": [1]})])
    answer = driver.client.receive_message(QueueUrl=url_of(driver), MessageAttributeNames=["All"])
    [message] = answer["Messages"]
    attributes = {
        name: value["StringValue"] for name, value in message["MessageAttributes"].items()
    }
    assert json.loads(message["Body"]) == {"n": 1}
    assert attributes["content_type"] == "application/json"
    assert json.loads(attributes["headers"]) == {"a": [1]}


@pytest.mark.parametrize(("kept", "days"), [("1209600", 14), ("86400", 1)])
def test_a_delay_longer_than_the_retention_is_rejected(
    open_driver: OpenDriver, kept: str, days: int
) -> None:
    driver = open_driver()
    declare(driver)
    attributes = {"MessageRetentionPeriod": kept}
    driver.client.set_queue_attributes(QueueUrl=url_of(driver), Attributes=attributes)
    day = 86_400_000
    batch = [outgoing(delay=delay) for delay in (0, days * day - 1000, days * day)]
    [refused] = driver.put(batch).refused
    assert refused.place == 2
    assert f"SQS deletes messages in queue 'q' after {kept} s" in refused.reason


def test_a_queue_is_usable_without_permission_to_read_its_attributes(driver: SQSDriver) -> None:
    def refuse(**_: Any) -> None:
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetQueueAttributes")

    driver.client.get_queue_attributes = refuse
    driver.put([outgoing(b"now"), outgoing(b"later", delay=86_400_000)])
    assert bodies(lease(driver)) == [b"now"]
    assert driver.purge("q") == 0
    with pytest.raises(DriverError, match="AccessDenied"):
        driver.size("q")


def test_ten_messages_go_in_one_request(driver: SQSDriver) -> None:
    sent = requests(driver, "SendMessageBatch")
    driver.put([outgoing(b"%d" % number) for number in range(25)])
    assert [len(each["Entries"]) for each in sent] == [10, 10, 5]


def test_a_request_stays_within_the_sqs_size_limit(driver: SQSDriver) -> None:
    sent: list[int] = []

    def answer(QueueUrl: str, Entries: list[dict[str, Any]]) -> dict[str, Any]:  # noqa: N803 -- boto3's names
        sent.append(len(Entries))
        return {}

    driver.client.send_message_batch = answer  # moto's size limit is lower than SQS's
    driver.put([outgoing(b"x" * (MAX_BATCH_BYTES // 3)) for _ in range(5)])
    assert sent == [2, 2, 1]
    answered = driver.put(
        [outgoing(b"small"), outgoing(b"x" * MAX_BATCH_BYTES), outgoing(b"small")]
    )
    assert [each.place for each in answered.refused] == [1]
    assert f"exceeds the SQS limit of {MAX_BATCH_BYTES} bytes" in answered.refused[0].reason


def test_a_failed_batch_entry_is_rejected_unless_sqs_is_at_fault(
    driver: SQSDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed = {"Id": "1", "Code": "Bad", "Message": "no", "SenderFault": True}
    driver.client.send_message_batch = lambda **_: {"Failed": [failed]}
    batch = [outgoing(b"0"), outgoing(b"1")]
    assert driver.put(batch).refused == [Refused(1, "SQS: Bad: no")]
    failed["SenderFault"] = False
    monkeypatch.setattr("minibroker_client.backends.sqs.requests.RETRY_DELAYS", (0.0,))
    with pytest.raises(DriverError, match="SQS: Bad: no"):
        driver.put(batch)


@pytest.mark.parametrize(
    "code", ["InvalidParameterValue", "AWS.SimpleQueueService.BatchRequestTooLong"]
)
def test_a_message_that_fails_its_whole_batch_is_rejected_alone(
    driver: SQSDriver, code: str
) -> None:
    send = driver.client.send_message_batch

    def send_unless_large(**asked: Any) -> Any:
        if any(entry["MessageBody"] == "large" for entry in asked["Entries"]):
            raise ClientError({"Error": {"Code": code}}, "SendMessageBatch")
        return send(**asked)

    driver.client.send_message_batch = send_unless_large
    refused = driver.put([outgoing(b"a"), outgoing(b"large"), outgoing(b"b")]).refused
    assert [each.place for each in refused] == [1]
    assert bodies(lease(driver)) == [b"a", b"b"]
