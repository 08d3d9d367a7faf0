"""An unknown field never makes an endpoint move or delete more messages than intended."""

from __future__ import annotations

import json

import pytest

from .in_process import call, populated_node

TARGET = {"to": "other"}
ENDPOINTS = [
    ("move", TARGET, {"limit": 1}, "to, exchange, routing_key, numbers, limit"),
    ("copy", TARGET, {"numbers": [1]}, "to, exchange, routing_key, numbers, limit"),
    ("requeue", {}, {"origin": "other"}, "origin, numbers, limit"),
    ("requeue-plan", {}, {"limit": 1}, "origin, numbers, limit"),
    ("delete", {}, {"numbers": [1]}, "numbers"),
    ("purge-jobs", {}, {"state": "failed"}, "state"),
    ("cancel", {}, {"message_id": "7"}, "message_id"),
    ("retry", {}, {"message_id": "7"}, "message_id"),
    ("discard", {}, {"message_id": "7"}, "message_id"),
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
def test_an_unknown_field_is_rejected_only_without_a_selection(
    node, verb, target, selection, known
):
    (name,) = selection
    for body in ({"states": ["failed"]}, {"states": ["failed"], name: None}):
        status, error = post(node, verb, target | body)
        assert status == 400
        assert f"unknown field 'states' (choose from {known})" in error["reason"]
    status, error = post(node, verb, target, f"{name}=1")
    assert (status, "belongs in the JSON body" in error["reason"]) == (400, True)
    assert counts(node) == [2, 0]
    assert post(node, verb, target | selection | {"comment": "by hand"})[0] == 200


@pytest.mark.parametrize(
    ("verb", "body"), [("move", TARGET), ("move", TARGET | {"limit": None}), ("purge-jobs", {})]
)
def test_known_fields_without_a_selection_apply_to_all_messages(node, verb, body):
    status, result = post(node, verb, body, "pretty=true")
    assert (status, result["count"]) == (200, 2)
