"""Invalid definitions get an error with a location, and without passwords or control characters."""

import json
from copy import deepcopy

import pytest

from minibroker import Broker, ManualClock
from minibroker.management.definitions import (
    DefinitionsError,
    export_definitions,
    import_definitions,
    read_definitions,
)

URI = "amqp://ann:s3cret@host"
IN_VHOST = {"vhost": "/", "name": "n"}
VALID = {
    "original_vhost_name": None,
    "vhosts": [{"name": "v", "tags": ["a"], "limits": {"max-queues": 1}}],
    "users": [{"name": "ann", "password": "s3cret", "tags": ["a"]}],
    "permissions": [{"user": "ann", "vhost": "/", "configure": "", "write": "", "read": ""}],
    "topic_permissions": [{"user": "ann", "vhost": "/", "exchange": "e", "write": "", "read": ""}],
    "parameters": [{**IN_VHOST, "component": "shovel", "value": {"src-uri": URI, "n": 1}}],
    "policies": [{**IN_VHOST, "pattern": "", "definition": {"max-length": 1}}],
    "exchanges": [{**IN_VHOST, "type": "topic"}],
    "queues": [{**IN_VHOST, "arguments": {"x-max-length": 1}}],
    "bindings": [{"vhost": "/", "source": "n", "destination": "n"}],
}


def with_each_value_replaced(original, value):
    for key in original if isinstance(original, dict) else range(len(original)):
        nested = isinstance(original[key], dict | list)
        for other in (value, *(with_each_value_replaced(original[key], value) if nested else ())):
            changed = deepcopy(original)
            changed[key] = other
            yield changed


@pytest.mark.integration
@pytest.mark.parametrize(
    "value", [7, 10**30, "\x1b[2J", "\ud800", URI, [[URI]], {"password": "s3cret"}], ids=ascii
)
def test_any_value_anywhere_is_imported_or_gets_a_safe_error(value):
    messages = []
    for definitions in with_each_value_replaced(VALID, value):
        with Broker(clock=ManualClock()) as broker:
            try:
                import_definitions(broker, read_definitions(json.dumps(definitions)), dry_run=True)
            except DefinitionsError as error:
                messages.append(str(error))
    for message in messages:
        assert message.removeprefix("invalid JSON: ").startswith((*VALID, "no vhost"))
        assert message.isprintable()
        assert "s3cret" not in message
        assert "object is not" not in message  # one of Python's own errors


def test_reported_changes_have_no_control_characters(broker):
    parameter = {**IN_VHOST, "component": "\x1b[2J", "value": 1}
    changes = import_definitions(broker, {"parameters": [parameter], "queues\x1b": []})
    assert changes.left_out == [r"unknown field queues\x1b; did you mean 'queues'?"]
    assert next(changes.lines()) == r"created: \x1b[2J 'n' in vhost '/'"


@pytest.mark.parametrize("value", ["NaN", "-Infinity", "1e999", "9" * 5000, '"\\udc00"'], ids=len)
def test_a_value_that_json_does_not_allow_is_rejected_with_its_path(value):
    with pytest.raises(DefinitionsError, match=r"invalid JSON: queues\[0\]\.arguments\.a: "):
        read_definitions(f'{{"queues": [{{"arguments": {{"a": {value}}}}}]}}')


@pytest.mark.parametrize("depth", [200, 100_000])
def test_deep_nesting_is_rejected(depth):
    with pytest.raises(DefinitionsError, match="nested more than 128 deep"):
        read_definitions(f'{{"a": {"[" * depth}{"]" * depth}}}'.encode("utf-16"))


@pytest.mark.parametrize("component", ["vhost-metadata", "queue-expiry"])
def test_internal_parameters_cannot_be_overwritten(broker, component):
    parameter = {"vhost": "/", "component": component, "name": "metadata", "value": "x"}
    with pytest.raises(DefinitionsError, match="reserved"):
        import_definitions(broker, {"parameters": [parameter]})


def test_a_parameter_must_be_valid_json(broker):
    with pytest.raises(ValueError, match=r"value\.a\[0\]: NaN"):
        broker.set_parameter("shovel", "s", {"a": [float("nan")]})


def test_values_that_an_older_version_stored_are_exported_as_valid_json(broker):
    for vhost in (None, "/"):
        broker._model.parameters[vhost, "", "old"] = [float("inf"), b"\xff"]
    exported = json.dumps(export_definitions(broker), allow_nan=False)
    assert import_definitions(broker, read_definitions(exported)).left_out == []


@pytest.mark.parametrize(
    "body",
    [
        "".join(
            f"--{n}\r\ncontent-type: multipart/mixed; boundary={n + 1}\r\n\r\n" for n in range(3000)
        ),
        '--0\r\ncontent-disposition: form-data; name="' + ";" * 2_000_000 + "\r\n\r\n\r\n--0--",
    ],
    ids=["nested", "long header"],
)
def test_a_malformed_form_is_a_bad_request(api, body):
    answer = api("POST", "/definitions", body, content_type="multipart/form-data; boundary=0")
    assert (answer.status, answer.reason) == (400, "the form has no `file` field")


@pytest.mark.integration
def test_an_upload_with_too_many_values_is_rejected_before_it_is_parsed(api):
    answer = api("POST", "/definitions", "[" + "[]," * 2_000_000)
    assert (answer.status, answer.reason) == (400, "the JSON has more than 3000000 values")


def test_a_disabled_guest_is_neither_exported_nor_kept_by_an_import(broker):
    broker.users.implicit_guest = False
    assert export_definitions(broker)["users"] == []
    changes = import_definitions(broker, {"users": [{"name": "ann"}]}, guest_stays=True)
    assert (list(broker.users.by_name), changes.removed) == (["ann"], [])
