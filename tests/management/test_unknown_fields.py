"""MiniBroker's own endpoints reject an unknown field, and RabbitMQ's ignore it."""

from __future__ import annotations

import json

import pytest

from minibroker.management.request import MAX_JSON_BODY
from minibroker.management.routes import history, jobs, messages

from .in_process import call, populated_node

TARGET = {"to": "other"}
ENDPOINTS = [
    ("move", TARGET, {"limit": 1}, "to, exchange, routing_key, numbers, limit, up_to"),
    ("copy", TARGET, {"numbers": [1]}, "to, exchange, routing_key, numbers, limit, up_to"),
    ("requeue", {}, {"origin": "other"}, "origin, numbers, limit, up_to"),
    ("requeue-plan", {}, {"limit": 1}, "origin, numbers, limit, up_to"),
    ("delete", {}, {"numbers": [1]}, "numbers, limit, up_to"),
    ("purge-jobs", {}, {"state": "failed"}, "state, up_to, limit"),
    ("cancel", {}, {"message_id": "7"}, "message_id, ref"),
    ("retry", {}, {"message_id": "7"}, "message_id, ref"),
    ("discard", {}, {"message_id": "7"}, "message_id, ref"),
]


@pytest.fixture
def node():
    with populated_node() as node:
        yield node


def post(node, verb, body, query=""):
    path = f"/queues/{{vhost}}/{{queue}}/{verb}"
    response = call(node, "POST", path, body=json.dumps(body).encode(), query=query.encode())
    return response.status_code, json.loads(response.body)


def counts(node):
    channel = node.broker.connect().channel()
    return [channel.declare_queue(name, passive=True).message_count for name in ("q", "other")]


@pytest.mark.parametrize(("verb", "target", "selection", "known"), ENDPOINTS)
def test_an_unknown_field_is_rejected(node, verb, target, selection, known):
    (name,) = selection
    for body in ({"states": ["failed"]}, {"states": ["failed"], **selection}):
        status, error = post(node, verb, target | body)
        assert status == 400
        assert f"unknown field 'states' (choose from {known})" in error["reason"]
    status, error = post(node, verb, target, f"{name}=1")
    assert (status, "belongs in the JSON body" in error["reason"]) == (400, True)
    assert post(node, verb, target | selection, "dry_run=true")[0] == 400
    assert counts(node) == [2, 0]
    assert post(node, verb, target | selection)[0] == 200


def test_every_message_and_history_endpoint_that_rabbitmq_lacks_lists_its_fields():
    resources = [*messages.RESOURCES, *jobs.RESOURCES, *history.RESOURCES]
    assert [each.path.rpartition("/")[2] for each in resources if each.fields is None] == [
        "publish",
        "get",
    ]


def test_an_oversized_body_is_rejected_before_its_fields_are_checked(node):
    status, error = post(node, "purge-jobs", {"padding": "x" * MAX_JSON_BODY})
    assert (status, "exceeds the limit" in error["reason"]) == (400, True)


def test_the_history_is_not_cleared_with_a_filter_that_it_would_ignore(node):
    assert call(node, "DELETE", "/history", query=b"queue=q").status_code == 400
    assert call(node, "GET", "/history", query=b"qeueu=q").status_code == 400
    assert call(node, "GET", "/history", query=b"queue=q").status_code == 200


@pytest.mark.parametrize(
    ("verb", "body"), [("move", TARGET), ("move", TARGET | {"limit": None}), ("purge-jobs", {})]
)
def test_known_fields_without_a_selection_apply_to_all_messages(node, verb, body):
    status, result = post(node, verb, body)
    assert (status, result["count"]) == (200, 2)
