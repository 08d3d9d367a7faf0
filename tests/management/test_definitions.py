"""Exporting and importing definitions, in the file format shared with RabbitMQ."""

from __future__ import annotations

import json
import shutil
from copy import deepcopy
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock
from minibroker.errors import NotAllowed
from minibroker.management.definitions import (
    DefinitionsError,
    export_definitions,
    import_definitions,
    read_definitions,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from .api_client import ApiClient

RABBITMQ_3_10_EXPORT = read_definitions((Path(__file__).parent / "rabbitmq-3.10.json").read_bytes())
"""Definitions exported by RabbitMQ 3.10.8."""


def normalized(definitions: dict[str, Any]) -> dict[str, list[Any]]:
    """Sort each list, and remove the differences between RabbitMQ 3.10's and 4's exports."""
    lists = {name: deepcopy(each) for name, each in definitions.items() if isinstance(each, list)}
    lists["vhosts"] = [{"name": each["name"]} for each in lists["vhosts"]]
    for each in lists["queues"]:
        each["arguments"].setdefault("x-queue-type", "classic")
    return {name: sorted(each, key=in_order) for name, each in lists.items()}


def in_order(item: object) -> str:
    return json.dumps(item, sort_keys=True)


def queue(name: str, **fields: object) -> dict[str, object]:
    return {"name": name, "vhost": "/", **fields}


@pytest.mark.parametrize("profile", ["rabbitmq-3.10", "rabbitmq-4.2"])
def test_a_rabbitmq_export_round_trips(profile: str) -> None:
    with Broker(clock=ManualClock(), profile=profile) as broker:
        changes = import_definitions(broker, RABBITMQ_3_10_EXPORT)
        assert "queue 'jobs' in vhost 'shop'" in changes.created
        exported = export_definitions(broker)
        assert normalized(exported) == normalized(RABBITMQ_3_10_EXPORT)
        assert not import_definitions(broker, exported), "a second import must change nothing"


def test_users_log_in_with_the_passwords_that_they_had_in_rabbitmq(broker: Broker) -> None:
    import_definitions(broker, RABBITMQ_3_10_EXPORT)
    assert broker.users.verify("ann", b"secret")
    assert not broker.users.verify("ann", b"Secret")


def test_a_file_without_users_leaves_guest_as_it_is(broker: Broker) -> None:
    guest = {"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
    import_definitions(broker, {"queues": [queue("jobs")], "permissions": [guest]})
    assert broker.users.verify("guest", b"guest")
    assert broker.vhosts["/"].queues["jobs"].declaration.durable


def test_the_file_of_a_broker_without_users_has_guest(broker: Broker) -> None:
    with Broker(clock=ManualClock()) as other:
        import_definitions(other, export_definitions(broker))
        assert other.users.verify("guest", b"guest")
        assert other.users.get("guest").tags == {"administrator"}
        other.connect(user="guest").close()


def test_an_import_with_one_mistake_changes_nothing(broker: Broker) -> None:
    before = export_definitions(broker)
    wrong = deepcopy(RABBITMQ_3_10_EXPORT)
    wrong["bindings"].append({"destination": "jobs", "vhost": "shop"})
    with pytest.raises(DefinitionsError, match=r"bindings\[3\]: source is missing"):
        import_definitions(broker, wrong)
    assert export_definitions(broker) == before


def test_an_import_into_the_deleted_default_vhost_is_rejected(broker: Broker) -> None:
    broker.delete_vhost("/")
    with pytest.raises(DefinitionsError, match="no vhost '/'"):
        import_definitions(broker, {"queues": [queue("jobs")]})


def test_a_declaration_made_during_validation_is_taken_into_account(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    rehearsal, copies = broker._dry_run_copy, []

    def declared_meanwhile() -> Broker:
        copies.append(rehearsal())
        arguments = {"x-max-length": 1}
        broker.connect().channel().declare_queue("jobs", durable=True, arguments=arguments)
        return copies[-1]

    monkeypatch.setattr(broker, "_dry_run_copy", declared_meanwhile)
    changes = import_definitions(broker, {"queues": [queue("jobs")]})
    assert (len(copies), len(changes.left_out)) == (1, 1)


@pytest.mark.parametrize("change", ["deleted", "of another type"])
def test_a_validated_import_completes_despite_concurrent_changes(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    rehearsal, channel = broker._dry_run_copy, broker.connect().channel()
    channel.declare_exchange("logs", "fanout")

    def changed_meanwhile() -> Broker:
        copy = rehearsal()
        channel.delete_exchange("logs")
        if change == "of another type":
            channel.declare_exchange("logs", "x-consistent-hash")
        return copy

    monkeypatch.setattr(broker, "_dry_run_copy", changed_meanwhile)
    bindings = [
        {"vhost": "/", "source": source, "destination": "jobs", "routing_key": "all"}
        for source in ("logs", "amq.direct")
    ]
    changes = import_definitions(broker, {"queues": [queue("jobs")], "bindings": bindings})
    [left] = changes.left_out
    why = "no exchange" if change == "deleted" else "the broker was modified during the import: "
    assert left.startswith(f"bindings[0]: {why}")
    assert len(broker.vhosts["/"].exchanges["amq.direct"].bindings) == 1


def test_a_binding_that_its_exchange_rejects_is_reported(broker: Broker) -> None:
    binding = {"vhost": "/", "source": "amq.headers", "destination": "jobs"}
    wrong = {"queues": [queue("jobs")], "bindings": [{**binding, "arguments": {"x-match": "few"}}]}
    with pytest.raises(DefinitionsError, match=r"bindings\[0\]: .*x-match"):
        import_definitions(broker, wrong)
    assert not broker.vhosts["/"].queues


def test_clients_are_served_during_an_import_and_see_an_exchanges_bindings_atomically(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    vhost, seen = broker.vhosts["/"], []

    def in_turns(_: object, step: Callable[[], bool]) -> None:
        while step():
            seen.append((len(vhost.queues), len(vhost.exchanges["amq.fanout"].bindings)))

    monkeypatch.setattr("minibroker.management.definitions.importing.run_in_slices", in_turns)
    names = ["a", "b", "c"]
    bindings = [{"vhost": "/", "source": "amq.fanout", "destination": name} for name in names]
    import_definitions(broker, {"queues": [queue(name) for name in names], "bindings": bindings})
    assert {(2, 0), (3, 0), (3, 3)} == {*seen}


def test_a_dry_run_reports_the_changes_and_applies_none(broker: Broker) -> None:
    before = export_definitions(broker)
    changes = import_definitions(broker, {"queues": [queue("jobs")]}, dry_run=True)
    assert list(changes.lines()) == ["created: queue 'jobs' in vhost '/'"]
    assert export_definitions(broker) == before


def test_existing_queues_stay_and_other_objects_are_overwritten(broker: Broker) -> None:
    import_definitions(broker, {"queues": [queue("jobs", arguments={"x-max-length": 5})]})
    broker.set_policy("ttl", "^j", {"message-ttl": 1000})
    changed = {"vhost": "/", "name": "ttl", "pattern": "^j", "definition": {"message-ttl": 5}}
    changes = import_definitions(broker, {"queues": [queue("jobs")], "policies": [changed]})
    assert changes.changed == ["policy 'ttl' in vhost '/': message-ttl from 1000 to 5"]
    (left,) = changes.left_out
    assert left.startswith(
        "queues[0] 'jobs': already exists with different settings and was not changed: "
        "inequivalent arg"
    )
    assert broker.vhosts["/"].queues["jobs"].settings.message_ttl == 5


def test_the_fields_of_newer_versions_are_read(broker: Broker) -> None:
    metadata = {"description": "of all orders", "tags": ["a"], "default_queue_type": "quorum"}
    import_definitions(
        broker,
        {
            "rabbitmq_definition_format": "cluster",
            "vhosts": [{"name": "orders", "metadata": metadata, "limits": []}],
            "queues": [
                {"name": "jobs", "vhost": "orders", "type": "quorum", "arguments": {}},
                {"name": "amq.gen-1", "vhost": "orders", "arguments": []},
            ],
        },
    )
    vhost = broker.vhosts["orders"]
    assert vhost.metadata == metadata
    assert {name: each.kind for name, each in vhost.queues.items()} == {
        "jobs": "quorum",
        "amq.gen-1": "classic",
    }


def test_plugin_settings_are_reported(broker: Broker) -> None:
    changes = import_definitions(
        broker,
        {
            "policies": [
                {
                    "vhost": "/",
                    "name": "up",
                    "pattern": "",
                    "definition": {"federation-upstream-set": "all", "max-length": 3},
                }
            ],
            "queues": [queue("log")],
            "bindings": [
                {
                    "source": "amq.rabbitmq.log",
                    "vhost": "/",
                    "destination": "log",
                    "routing_key": "#",
                }
            ],
        },
    )
    assert changes.left_out == [
        "bindings[0]: exchange 'amq.rabbitmq.log' is internal to RabbitMQ",
    ]
    assert len(changes.inactive) == 1
    assert broker.vhosts["/"].queues["log"].settings.max_length == 3


def test_a_misspelled_field_is_skipped_and_reported_with_a_suggestion(broker: Broker) -> None:
    definitions = {
        "queue": [queue("lost")],
        "exchanges": [queue("logs", type="topic", auto_delete=False, **{"auto-delete": True})],
        "queues": [queue("jobs", durabel=True, argument={"x-max-length": 5}, type="classic")],
    }
    changes = import_definitions(broker, definitions)
    assert changes.left_out == [
        "unknown field queue; did you mean 'queues'?",
        "exchanges[0] 'logs': unknown field auto-delete; did you mean 'auto_delete'?",
        "queues[0] 'jobs': unknown field argument; did you mean 'arguments'?",
        "queues[0] 'jobs': unknown field durabel; did you mean 'durable'?",
    ]


def test_extra_fields_of_newer_rabbitmq_versions_are_accepted(broker: Broker) -> None:
    newer = {
        **RABBITMQ_3_10_EXPORT,
        "rabbitmq_definition_format": "cluster",
        "original_cluster_name": "rabbit@host",
        "explanation": "Definitions of a cluster",
        "metadata": {"description": "", "tags": []},
    }
    assert import_definitions(broker, newer).left_out == []


def test_definitions_that_are_not_an_object_are_rejected(broker: Broker) -> None:
    with pytest.raises(DefinitionsError, match=r"definitions must be a JSON object, not a list"):
        import_definitions(broker, ["jobs"])


def test_one_virtual_host_can_be_imported_into_another(broker: Broker) -> None:
    import_definitions(broker, {"queues": [queue("jobs")]})
    exported = export_definitions(broker, "/")
    assert exported["queues"] == [
        {"name": "jobs", "durable": True, "auto_delete": False, "arguments": {}}
    ]
    assert "users" not in exported
    broker.add_vhost("copy")
    import_definitions(broker, exported, "copy")
    assert "jobs" in broker.vhosts["copy"].queues
    with pytest.raises(DefinitionsError, match="queues.0. 'jobs': vhost is missing"):
        import_definitions(broker, exported)
    with pytest.raises(DefinitionsError, match="no vhost 'nowhere'"):
        import_definitions(broker, exported, "nowhere")


def test_an_exclusive_queue_is_neither_exported_nor_modified(broker: Broker) -> None:
    with broker.connect() as connection:
        connection.channel().declare_queue("mine", exclusive=True)
        assert export_definitions(broker, transient=True)["queues"] == []
        binding = {"source": "amq.topic", "vhost": "/", "destination": "mine"}
        with pytest.raises(DefinitionsError, match="cannot obtain exclusive access"):
            import_definitions(broker, {"queues": [queue("other")], "bindings": [binding]})
    assert not broker.vhosts["/"].queues


@pytest.mark.parametrize(
    ("section", "item", "expected"),
    [
        ("queues", {"vhost": "/"}, r"queues\[0\]: name is missing"),
        ("queues", queue("q", durable="maybe"), r"durable: expected true or false, not 'maybe'"),
        ("queues", queue("q", arguments={"x-max-length": -1}), r"invalid arg 'x-max-length'"),
        ("queues", queue("q", vhost="no"), r"no vhost 'no'"),
        ("queues", 5, r"queues\[0\]: expected an object, not a number"),
        ("exchanges", {"name": "e", "vhost": "/", "type": "x-odd"}, "exchange type 'x-odd'"),
        ("users", {"name": "u", "password_hash": "guest"}, "password hash"),
        ("permissions", {"user": "u", "vhost": "/", "read": ""}, "no user 'u'"),
        ("policies", {"vhost": "/", "name": "p", "pattern": "("}, "pattern"),
    ],
)
def test_an_error_is_reported_with_its_location(
    broker: Broker, section: str, item: object, expected: str
) -> None:
    with pytest.raises(DefinitionsError, match=expected):
        import_definitions(broker, {section: [item]})


TEXT = '{"users": [{"name": "ä//b"}]}'


@pytest.mark.parametrize("data", [TEXT, *map(TEXT.encode, ["utf-8", "utf-8-sig", "utf-16"])])
def test_definitions_are_parsed_from_text_or_bytes(data: str | bytes) -> None:
    assert read_definitions(data) == {"users": [{"name": "ä//b"}]}


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        ('{\n  "users": [}', "line 2, column 13"),
        ("[]", "definitions must be a JSON object"),
        (b'{"users": "\xe4"}', "save the file as UTF-8"),
        ("[" * 100_000, "invalid JSON"),
    ],
)
def test_invalid_json_is_rejected_with_the_line(data: str | bytes, expected: str) -> None:
    with pytest.raises(DefinitionsError, match=expected):
        read_definitions(data)


@pytest.mark.integration
def test_a_log_truncated_during_an_import_has_all_of_it_or_nothing(tmp_path: Path) -> None:
    data, cut = tmp_path / "data", tmp_path / "cut"
    with Broker(clock=ManualClock(), data=data) as broker:
        broker.add_vhost("before")
        broker.sync()
        before = export_definitions(broker)
        empty = {path.name: path.read_bytes() for path in data.iterdir()}
        import_definitions(broker, RABBITMQ_3_10_EXPORT)
        broker.sync()
        after = export_definitions(broker)
        written = {path.name: path.read_bytes() for path in data.iterdir()}
    (log,) = [name for name, content in written.items() if content != empty[name]]
    pairs = enumerate(zip(written[log], empty[log], strict=False))
    begin = next(index for index, (new, old) in pairs if new != old)
    found = []
    for end in range(begin, len(written[log].rstrip(b"\0")) + 97, 97):
        shutil.rmtree(cut, ignore_errors=True)
        cut.mkdir()
        for name, content in written.items():
            (cut / name).write_bytes(content[:end] if name == log else content)
        with Broker(clock=ManualClock(), data=cut) as broker:
            found.append(export_definitions(broker))
    assert all(each in (before, after) for each in found)
    assert before in found
    assert after in found


def test_after_an_import_only_users_with_permissions_may_connect(broker: Broker) -> None:
    import_definitions(broker, {"users": [{"name": "ann", "password": "x", "tags": "a, b"}]})
    assert broker.users.get("ann").tags == {"a", "b"}
    with pytest.raises(NotAllowed):
        broker.connect(user="ann")


# -- HTTP API


def test_the_api_exports_and_imports_definitions(broker: Broker, api: ApiClient) -> None:
    broker.add_vhost("a/b")
    exported = api.get("/definitions")
    exported["queues"] = [{"name": "jobs", "vhost": "a/b"}]
    answer = api("POST", "/definitions", exported)
    assert (answer.status, answer.content) == (204, b"")
    assert api.get("/definitions/a%2Fb")["queues"][0]["name"] == "jobs"
    saved = api("GET", "/definitions?download=my%20file.json")
    assert saved.headers["content-disposition"] == 'attachment; filename="my file.json"'


def test_the_api_reports_errors_and_changes(broker: Broker, api: ApiClient) -> None:
    definitions = {"queues": [queue("jobs")]}
    expected = {
        "created": ["queue 'jobs' in vhost '/'"],
        "changed": [],
        "removed": [],
        "left_out": [],
        "inactive": [],
        "losses": [],
        "removes_last_administrator": False,
    }
    assert api("POST", "/definitions-preview", definitions).json == expected
    assert api("POST", "/definitions?changes=true", definitions).json == expected
    refused = api("POST", "/definitions", {"queues": [queue("x", vhost="no")]})
    assert (refused.status, refused.reason) == (400, "queues[0] 'x': no vhost 'no'")
    assert api("POST", "/definitions/no", definitions).status == 404


def test_the_file_can_be_uploaded_as_a_multipart_form(broker: Broker, api: ApiClient) -> None:
    body = (
        '--x\r\ncontent-disposition: form-data; name="file"; filename="a.json"\r\n'
        "content-type: application/json\r\n\r\n"
        '{"queues": [{"name": "jobs", "vhost": "/"}]}\r\n--x--\r\n'
    )
    answer = api("POST", "/definitions", body, content_type="multipart/form-data; boundary=x")
    assert answer.status == 204
    assert "jobs" in broker.vhosts["/"].queues


def test_guest_stays_when_users_are_imported_through_the_api(api: ApiClient) -> None:
    assert api("POST", "/definitions", {"users": [{"name": "ann", "password": "x"}]}).status == 204
    assert {user["name"] for user in api.get("/users")} == {"ann", "guest"}


def test_definitions_are_for_administrators(as_user: Callable[..., ApiClient]) -> None:
    assert as_user("ann", "monitoring")("GET", "/definitions").status == 401


@pytest.mark.integration
def test_a_preview_reports_the_changes_including_those_to_guest(
    api: ApiClient, broker: Broker
) -> None:
    wrong = {"users": [{"name": "ann", "tags": ""}], "queues": [{"name": "q", "vhost": "none"}]}
    assert api("POST", "/definitions", wrong).status == 400
    assert not broker.users.by_name
    for definitions, created in (
        (api.get("/definitions"), []),
        ({"users": [{"name": "ann", "tags": ""}]}, ["user 'ann'"]),
    ):
        preview = api("POST", "/definitions-preview", definitions).json
        assert preview == api("POST", "/definitions?changes=true", definitions).json
        assert (preview.pop("created"), any(preview.values())) == (created, False)


def test_a_download_may_have_a_name_in_any_script(api):
    saved = api("GET", "/definitions?download=%E6%97%A5.json")
    assert saved.headers["content-disposition"] == "attachment; filename*=utf-8''%E6%97%A5.json"


def test_a_classic_queue_stays_one_where_the_default_is_another_type(broker: Broker) -> None:
    broker.connect().channel().declare_queue("old", durable=True)
    broker.describe_vhost("/", default_queue_type="quorum")
    with Broker(clock=ManualClock()) as other:
        import_definitions(other, export_definitions(broker))
        assert other.vhosts["/"].queues["old"].kind == "classic"


def test_a_new_default_queue_type_changes_no_queue_and_reimporting_changes_nothing(
    broker: Broker,
) -> None:
    broker.connect().channel().declare_queue("old", durable=True)
    changes = import_definitions(
        broker, {"vhosts": [{"name": "/", "metadata": {"default_queue_type": "quorum"}}]}
    )
    assert changes.changed == ["vhost '/': default_queue_type from unset to \"quorum\""]
    changes = import_definitions(broker, export_definitions(broker))
    assert (changes.changed, changes.left_out) == ([], [])


def test_the_default_virtual_host_is_exported_with_its_description(broker: Broker) -> None:
    assert export_definitions(broker)["vhosts"][0]["description"] == "Default virtual host"


def test_an_export_of_rabbitmq_4_names_the_type_of_each_queue() -> None:
    with Broker(clock=ManualClock()) as broker, Broker(clock=ManualClock()) as other:
        broker.connect().channel().declare_queue("q", durable=True)
        import_definitions(other, export_definitions(broker))
        assert export_definitions(other) == export_definitions(broker)
        other.add_vhost("v")
        other.describe_vhost("v", default_queue_type="quorum")
        import_definitions(other, export_definitions(broker, "/"), "v")
        assert other.vhosts["v"].queues["q"].kind == "classic"


DAMAGED = {"vhosts": [{"name": "new"}], "users": [{"name": "ann", "password_hash": "abcd"}]}


@pytest.mark.parametrize("path", ["/definitions?changes=true", "/definitions-preview"])
def test_our_import_rejects_a_damaged_password_hash_and_changes_nothing(broker, as_user, path):
    api = as_user("ann", "administrator")
    before = export_definitions(broker)
    assert api("POST", path, DAMAGED).reason.startswith("users[0] 'ann': password_hash is not")
    assert export_definitions(broker) == before
    assert api("POST", "/definitions", DAMAGED).status == 204  # as on RabbitMQ
    assert broker.users.get("ann").password is None


def test_the_importing_user_gets_only_the_new_virtual_hosts(broker, as_user):
    broker.add_vhost("old")
    ann = as_user("ann", "administrator")
    restricted = {"user": "ann", "vhost": "named", "configure": "", "write": "", "read": "^a"}
    vhosts = [{"name": name} for name in ("old", "new", "named")]
    ann("POST", "/definitions", {"vhosts": vhosts, "permissions": [restricted]})
    granted = broker.users.get("ann").permissions
    assert (granted.get("old"), granted["new"].write, granted["named"].write) == (None, ".*", "")


def test_an_import_reports_the_sections_it_skips_and_the_passwords_it_removes(broker):
    broker.add_user("ann", password="secret")
    definitions = {"users": [{"name": "ann", "tags": ""}], "permissions": []}
    (skipped,) = import_definitions(broker, definitions, "/").left_out
    assert skipped.startswith("users: an import into one virtual host")
    (removed,) = import_definitions(broker, definitions).left_out
    assert "the current one is removed" in removed
