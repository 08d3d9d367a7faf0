from __future__ import annotations

import secrets
from typing import TYPE_CHECKING

from minibroker_client.backends.sqs.tag_queues import MAX_TAG_LENGTH, MAX_TAGS_PER_QUEUE

if TYPE_CHECKING:
    from minibroker_client.backends.sqs import SQSDriver

    from .conftest import OpenDriver


def topology_queues(driver: SQSDriver) -> list[str]:
    answer = driver.client.list_queues(QueueNamePrefix=f"{driver.prefix}minibroker-facts")
    return sorted(url.rpartition("/")[2] for url in answer.get("QueueUrls", ()))


def test_the_first_entry_for_a_key_wins(open_driver: OpenDriver) -> None:
    one, other = open_driver().topology, open_driver().topology
    assert one.add('["q","é"]', "first") == "first"
    assert other.add('["q","é"]', "second") == "first"
    assert one.load() == other.load() == {'["q","é"]': "first"}


def test_remove_deletes_only_the_given_entry(open_driver: OpenDriver) -> None:
    one, other = open_driver().topology, open_driver().topology
    for key in "abc":
        one.add(key, key.upper())
    other.remove(["a", "c", "not there"])
    assert one.load() == {"b": "B"}
    assert one.add("a", "again") == "again"


def test_no_topology_queue_exists_before_the_first_entry(open_driver: OpenDriver) -> None:
    driver = open_driver()
    assert driver.topology.load() == {}
    driver.topology.remove(["k"])
    assert driver.client.list_queues(QueueNamePrefix=driver.prefix).get("QueueUrls", []) == []


def test_a_long_entry_spans_several_tags(open_driver: OpenDriver) -> None:
    driver = open_driver()
    value = secrets.token_hex(MAX_TAG_LENGTH)  # too random to compress into one tag
    driver.topology.add("k", value)
    [name] = topology_queues(driver)
    url = driver.client.get_queue_url(QueueName=name)["QueueUrl"]
    tags = driver.client.list_queue_tags(QueueUrl=url)["Tags"]
    assert len(tags) > 1
    assert all(len(part) <= MAX_TAG_LENGTH for part in tags.values())
    assert driver.topology.load() == {"k": value}
    driver.topology.remove(["k"])
    assert driver.topology.load() == {}


def test_entries_overflow_into_further_queues(open_driver: OpenDriver) -> None:
    driver = open_driver()
    expected = {f"key {number}": f"value {number}" for number in range(MAX_TAGS_PER_QUEUE + 3)}
    for key, value in expected.items():
        driver.topology.add(key, value)
    assert len(topology_queues(driver)) == 2
    assert driver.topology.load() == expected
    driver.topology.remove(["key 7"])
    driver.topology.add("new", "takes its place")
    assert len(topology_queues(driver)) == 2


def test_unrelated_tags_are_ignored(open_driver: OpenDriver) -> None:
    driver = open_driver()
    driver.topology.add("k", "v")
    [name] = topology_queues(driver)
    url = driver.client.get_queue_url(QueueName=name)["QueueUrl"]
    tags = {"team": "billing", "half.0": "eJw", "mark.1": "no base64", "aws.x": "1"}
    driver.client.tag_queue(QueueUrl=url, Tags=tags)
    assert driver.topology.load() == {"k": "v"}


def test_different_prefixes_are_isolated(open_driver: OpenDriver) -> None:
    one = open_driver()
    other = open_driver(prefix=f"{one.prefix}more")
    one.topology.add("k", "v")
    other.topology.add("k", "other")
    assert one.topology.load() == {"k": "v"}
    assert other.topology.load() == {"k": "other"}
