"""Fuzz targets for the files that users supply: definitions and the bridge's configuration."""

import json
import tempfile
import warnings
from pathlib import Path

from minibroker import Broker, ManualClock
from minibroker.management.definitions import (
    DefinitionsError,
    export_definitions,
    import_definitions,
    read_definitions,
)
from minibroker.management.errors import ApiError
from minibroker.management.routes.definitions import form_file
from minibroker_client.bridge import Bridge, LinkError, read_links

from ...support.invariants import check_invariants
from ..target import Target

EXPORT = Path(__file__).parents[2] / "management" / "rabbitmq-3.10.json"
HAND_WRITTEN = b"""{
"vhosts": [{"name": "v", "metadata": {"tags": ["a"], "default_queue_type": "quorum"}}],
"users": [{"name": "u", "password": "p", "tags": "a,b", "limits": {"max-channels": 1}}],
"permissions": [{"user": "u", "vhost": "v", "configure": "", "write": "^a", "read": ".*"}],
"topic_permissions": [{"user": "u", "vhost": "v", "exchange": "e", "write": "", "read": ""}],
"global_parameters": [{"name": "g", "value": [1.5, {"a": null}]}],
"parameters": [
  {"vhost": "v", "component": "vhost-limits", "name": "limits", "value": {"max-queues": 9}},
  {"vhost": "v", "component": "operator_policy", "name": "o",
   "value": {"pattern": "q", "definition": {"max-length": 5}}}],
"policies": [{"vhost": "v", "name": "p", "pattern": "", "definition": {"expires": 9}}],
"exchanges": [{"vhost": "v", "name": "e", "type": "headers", "internal": false}],
"queues": [{"vhost": "v", "name": "q", "arguments": {"x-message-ttl": 1}}],
"bindings": [{"vhost": "v", "source": "e", "destination": "q", "arguments": {"x-match": "any"}}]
}"""
JSON_TOKENS = [
    *b'/* */ // # " \\ \\" , [ ] { } [[ null true NaN 1e999 9 -1 \\ud800 \\u001b "a":1,'.split(),
    b" ",
    b"\n",
]
FORM = (
    b'--x\r\ncontent-disposition: form-data; name="a"\r\n\r\n1\r\n'
    b'--x\r\ncontent-disposition: form-data; name="file"; filename="a"\r\n\r\n{}\r\n--x--\r\n'
)
BRIDGE = b"""[[link]]
name = "up"
from = ["memory://a", "memory://b"]
queue = "q"
to = "amqp://ann:secret@localhost/v?heartbeat=5"
exchange = "e"
declare = ["from"]
rate = 1.5
routing_keys = { "a.#" = "b" }
match_headers = { n = 1 }
deny_headers = ["x-*"]
bindings = { e = ["a", "b"] }
queue_arguments = { x-max-length = 5 }
target_options.connect_timeout = 3
"""
TOML_TOKENS = b'[ ] { } = " \' . a. "a". inf nan 9 1979-05-27 07:32:00 \\u001b [[link]] ,'.split()


def definitions_seeds():
    return [json.dumps(json.loads(EXPORT.read_bytes())).encode(), HAND_WRITTEN]


def import_and_export(data):
    with Broker(clock=ManualClock()) as broker:
        try:
            changes = import_definitions(broker, read_definitions(data))
        except DefinitionsError as error:
            assert str(error).isprintable()
            raise
        assert "".join(changes.lines()).isprintable()
        check_invariants(broker)
        exported = json.dumps(export_definitions(broker), allow_nan=False, ensure_ascii=False)
    with Broker(clock=ManualClock()) as other:
        try:
            import_definitions(other, read_definitions(exported.encode()))
        except DefinitionsError as error:
            # As in RabbitMQ, a limit below the number of existing objects fails the import.
            assert "is reached" in str(error)


def read_bridge(data):
    with tempfile.TemporaryDirectory() as directory, warnings.catch_warnings(action="ignore"):
        path = Path(directory, "bridge.toml")
        path.write_bytes(data)
        Bridge(*read_links(path))


TARGETS = [
    Target(
        "definitions_text",
        read_definitions,
        lambda: [HAND_WRITTEN, HAND_WRITTEN.decode().encode("utf-16")],
        (DefinitionsError,),
        JSON_TOKENS,
    ),
    Target("definitions", import_and_export, definitions_seeds, (DefinitionsError,), JSON_TOKENS),
    Target(
        "definitions_form",
        lambda data: form_file("multipart/form-data; boundary=x", data),
        lambda: [FORM],
        (ApiError,),
        [b"--x\r\n", b"\r\n", b'"', b";", b"name="],
    ),
    Target("bridge", read_bridge, lambda: [BRIDGE], (LinkError,), TOML_TOKENS),
]
