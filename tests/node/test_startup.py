"""The users that `minibroker serve` creates from a RabbitMQ configuration, also after a restart."""

from __future__ import annotations

import json
import signal
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from minibroker import Broker, ManualClock
from minibroker.management.definitions import import_definitions
from minibroker.node.options import OptionError, collect
from minibroker.node.process import BrokerProcess
from minibroker.node.startup import prepare
from minibroker.wire.amqp import spec

from ..support.raw_client import RawClient
from ..support.servers.serve import ServeProcess

APP = "default_user = app\ndefault_pass = first\n"
RESTRICTED = {
    "users": [{"name": "app", "password": "from-file", "tags": ""}],
    "permissions": [{"user": "app", "vhost": "/", "configure": "", "write": "^app", "read": ""}],
}


@pytest.fixture
def start(tmp_path):
    """Return a function that opens a broker on the same data directory, as `serve` does."""

    @contextmanager
    def started(text=None, environment=None, **given):
        if text is not None:
            (tmp_path / "rabbitmq.conf").write_text(text)
            given["config"] = str(tmp_path / "rabbitmq.conf")
        values = collect(given, environment or {})
        with Broker(clock=ManualClock(), data=tmp_path / "data", fsync="never") as broker:
            prepare(broker, values)
            yield broker

    return started


@pytest.fixture
def definitions(tmp_path):
    def write(content):
        (tmp_path / "definitions.json").write_text(json.dumps(content))
        return str(tmp_path / "definitions.json")

    return write


def test_the_default_user_is_not_changed_at_a_restart(start):
    with start(APP) as broker:
        assert broker.users.get("app").tags == {"administrator"}
        broker.add_user("app", password="second")
        broker.set_permissions("app", write="")
    with start(APP) as broker:
        assert broker.users.verify("app", b"second")
        user = broker.users.get("app")
        assert (user.tags, user.permissions["/"].write) == (set(), "")


@pytest.mark.parametrize(("password", "is_logged"), [("first", False), ("second", True)])
def test_the_log_names_the_default_user_only_if_its_login_is_not_applied(
    start, caplog, password, is_logged
):
    caplog.set_level("INFO")
    for text in (APP, APP.replace("first", password)):
        with start(text):
            pass
    assert ("is not created or changed" in caplog.text) is is_logged


def test_the_vhost_option_adds_to_the_default_virtual_host(start):
    with start(f"{APP}default_vhost = eu", vhost=["shop"]) as broker:
        assert broker.users.get("app").permissions.keys() == {"eu", "shop"}


@pytest.mark.parametrize("algorithm", ["sha256", "sha512", "md5"])
def test_the_default_user_logs_in_with_each_hashing_module(start, algorithm):
    for _ in range(2):
        with start(f"{APP}password_hashing_module = rabbit_password_hashing_{algorithm}") as broker:
            assert broker.users.verify("app", b"first")
            assert broker.users.hashing == algorithm


def test_a_deleted_default_user_stays_deleted(start):
    with start(APP) as broker:
        broker.add_user("ann", password="secret")
        broker.delete_user("app")
    with start(APP) as broker:
        assert list(broker.users.by_name) == ["ann"]


def test_the_user_option_is_applied_at_every_start(start):
    with start(APP, user=["ann:one"]) as broker:
        assert set(broker.users.by_name) == {"ann", "app"}
    with start(APP, user=["app:two"]) as broker:
        assert broker.users.verify("app", b"two")


def test_the_default_user_does_not_overwrite_the_definitions(start, definitions):
    environment = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "from-env"}
    with start(None, environment, definitions=definitions(RESTRICTED)) as broker:
        assert broker.users.verify("app", b"from-file")
        user = broker.users.get("app")
        assert (user.tags, user.permissions["/"].write) == (set(), "^app")


@pytest.mark.parametrize("text", ["", APP])
@pytest.mark.parametrize(
    "key", ["load_definitions", "management.load_definitions", "definitions.local.path"]
)
def test_definitions_without_users_admit_nobody(start, definitions, caplog, key, text):
    with start(f"{text}{key} = {definitions({'queues': []})}") as broker:
        assert not broker.users.verify("guest", b"guest")
        assert not any(map(broker.users.exists, ["guest", "app"]))
    assert "no client can log in" in caplog.text


def test_the_definitions_option_keeps_guest(start, definitions):
    with start("heartbeat = 5", definitions=definitions({"queues": []})) as broker:
        assert broker.users.verify("guest", b"guest")


@pytest.mark.parametrize(("text", "returns"), [(None, True), ("", False), (APP, False)])
def test_deleting_the_last_user_restores_guest_only_without_a_rabbitmq_configuration(
    start, text, returns
):
    with start(text) as broker:
        broker._materialize_guest()
        broker.delete_user(*broker.users.by_name)
        assert broker.users.verify("guest", b"guest") is returns


def test_unchanged_definitions_do_not_undo_a_changed_password(start, definitions):
    text = f"load_definitions = {definitions(RESTRICTED)}\ndefinitions.skip_if_unchanged = true"
    with start(text) as broker:
        broker.change_password("app", "second")
    with start(text) as broker:
        assert broker.users.verify("app", b"second")
    definitions(RESTRICTED | {"queues": []})
    with start(text) as broker:
        assert broker.users.verify("app", b"from-file")


@pytest.mark.parametrize(
    ("lines", "tags"),
    [
        ("default_user_tags.monitoring = true", {"monitoring"}),
        ("default_user_tags.administrator = false", set()),
    ],
)
def test_the_default_user_has_only_the_listed_tags(start, lines, tags):
    with start(APP + lines) as broker:
        assert broker.users.get("app").tags == tags


@pytest.mark.parametrize(
    ("lines", "given", "expected"),
    [
        ("default_vhost = shop", {}, {"shop": ".*"}),
        ("default_vhost = shop", {"test": "yes"}, {"shop": ".*", "/": ".*"}),
        ("", {"vhost": ["own"]}, {"/": ".*", "own": ".*"}),
        ("default_permissions.write = ^x", {"vhost": ["own"]}, {"/": "^x"}),
        ("default_permissions.write = ''", {}, {"/": ""}),
    ],
)
def test_the_default_user_has_permissions_in_the_configured_vhosts(start, lines, given, expected):
    with start(APP + lines, **given) as broker:
        permissions = broker.users.get("app").permissions
        assert {vhost: each.write for vhost, each in permissions.items()} == expected


@pytest.mark.parametrize(
    ("text", "defined", "given", "expected"),
    [
        ("default_vhost = shop", None, {}, {"shop"}),
        ("default_vhost = /", None, {}, {"/"}),
        ("default_vhost = shop", None, {"vhost": ["own"]}, {"/", "own", "shop"}),
        ("default_vhost = shop", None, {"test": "yes"}, {"/", "shop"}),
        ("", {"vhosts": [{"name": "a"}]}, {}, {"a"}),
        ("", {"vhosts": [{"name": "a"}]}, {"vhost": ["own"]}, {"a", "own"}),
        ("default_vhost = shop", {"vhosts": [{"name": "a"}, {"name": "/"}]}, {}, {"/", "a"}),
        ("", {"queues": []}, {}, {"/"}),
        ("", RESTRICTED | {"vhosts": [{"name": "a"}]}, {}, {"/", "a"}),
    ],
)
def test_the_default_vhosts_exist_only_if_rabbitmq_would_create_them(
    start, definitions, text, defined, given, expected
):
    if defined is not None:
        text += f"\nload_definitions = {definitions(defined)}"
    for _ in range(2):
        with start(text, **given) as broker:
            assert set(broker.vhosts) == expected


def test_a_stored_root_vhost_that_is_in_use_is_not_deleted(start):
    with start() as broker:
        import_definitions(broker, {"queues": [{"name": "jobs", "vhost": "/", "durable": True}]})
    with start("default_vhost = shop") as broker:
        assert set(broker.vhosts) == {"/", "shop"}


def test_the_definitions_option_keeps_the_root_vhost(start, definitions):
    with start("", definitions=definitions({"vhosts": [{"name": "a"}]})) as broker:
        assert set(broker.vhosts) == {"/", "a"}


@pytest.mark.parametrize("key", ["default_pass", "anonymous_login_pass"])
@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ("", "is empty"),
        ("''", "is empty"),
        ("$(EMPTY)", "is empty"),
        ("#hunter2", "is empty"),
        ("hunter#2", "cuts the password off"),
        ("encrypted:hunter2", "encrypted values are not supported"),
        ("$(BYTES)", "must be valid UTF-8"),
    ],
)
def test_an_unusable_password_stops_the_start(start, key, value, problem):
    environment = {"EMPTY": "", "BYTES": "hunter\udcff"}
    with pytest.raises(OptionError, match=f"line 1: {key}: .*{problem}") as caught:
        start(f"{key} = {value}", environment).__enter__()
    assert "hunter" not in str(caught.value)


def test_an_empty_password_variable_does_not_become_guest():
    with pytest.raises(OptionError, match="RABBITMQ_DEFAULT_PASS .* is empty"):
        collect({}, {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": ""})
    both_empty = {"RABBITMQ_DEFAULT_USER": "", "RABBITMQ_DEFAULT_PASS": ""}
    assert collect({}, both_empty).default_user is None


@pytest.mark.parametrize(
    "text",
    [
        'user = [["ann", "hunter2"]]',
        'user = {name = "ann", password = "hunter2"}',
        'user = "hunter2"',
        'anonymous-password = "hunter2\\u0000"',
        '[[users]]\nname = {password = "hunter2"}',
        '[[users]]\nname = "ann"\n[users.permissions]\npassword = "hunter2"',
        '[[users]]\nname = "ann"\n[users.permissions."/"]\npassword = "hunter2"',
        '[[users]]\nname = "ann"\npassword = hunter2',
    ],
)
def test_errors_in_a_toml_file_show_no_password(start, tmp_path, text):
    (tmp_path / "broker.toml").write_text(text)
    with pytest.raises(OptionError) as caught:
        start(config=str(tmp_path / "broker.toml")).__enter__()
    assert "hunter" not in str(caught.value)


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(signal, "SIGHUP"), reason="requires SIGHUP")
def test_a_reload_keeps_the_default_user_and_names_changes_that_need_a_restart(tmp_path):
    file = tmp_path / "rabbitmq.conf"
    file.write_text(APP)
    with ServeProcess("--config", str(file)) as served:
        file.write_text("default_user = ann\ndefault_pass = x\nmqtt.allow_anonymous = false")
        served.send_signal(signal.SIGHUP)
        assert "mqtt-anonymous-user, default-user" in served.wait_for_log("need a restart")
        served.wait_for_log("reloaded users")
        with RawClient.login(served.port, user="app", password="first") as client:
            assert isinstance(client.handshake_reply, spec.ConnectionOpenOk)


def test_every_start_warns_once_about_a_shovel(start, tmp_path, caplog):
    shovel = {"component": "shovel", "vhost": "/", "name": "forward", "value": {}}
    file = tmp_path / "shovel.json"
    file.write_text(json.dumps({"parameters": [shovel]}))
    for options in {"definitions": str(file)}, {"definitions": str(file)}, {}:
        caplog.clear()
        with start(**options):
            assert caplog.text.count("shovel 'forward' in vhost '/' has no effect") == 1


def test_a_user_who_is_removed_from_the_file_is_gone_after_a_restart(start, definitions, tmp_path):
    def users(*names, **given):
        (tmp_path / "broker.toml").write_text("".join(f"[[users]]\nname='{x}'\n" for x in names))
        with start(**{"config": str(tmp_path / "broker.toml"), **given}) as broker:
            broker.add_user("api")
            return {name: each.tags for name, each in broker.users.by_name.items()}

    imported = {"definitions": definitions(RESTRICTED), "skip_unchanged_definitions": "yes"}
    everybody = {"ann", "bob", "app", "api", "line"}
    assert users("ann", "bob", "app", user=["line:secret"], **imported).keys() == everybody
    assert users(config=None).keys() == everybody  # without the file, nobody was removed from it
    assert users("ann", **imported).keys() == everybody - {"bob"}


def test_only_rabbitmqs_own_key_imports_a_damaged_password_hash(start, definitions):
    path = definitions({"users": [{"name": "app", "password_hash": "abcd", "tags": ""}]})
    with pytest.raises(OptionError, match="password_hash"), start(definitions=path):
        pass
    with start(f"load_definitions = {path}") as broker:
        assert broker.users.get("app").password is None


def test_a_reload_without_the_file_deletes_none_of_its_users(start, tmp_path):
    (tmp_path / "broker.toml").write_text("[[users]]\nname = 'ann'")
    with start(config=str(tmp_path / "broker.toml")) as broker:
        process = BrokerProcess({}, collect({}, {}))
        process.broker, process.listeners = broker, Mock()
        process._reload()
        assert "ann" in broker.users.by_name
