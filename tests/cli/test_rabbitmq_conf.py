"""Reading a RabbitMQ configuration in `minibroker serve`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from minibroker.cli.options import OptionError, collect

LOCAL = """\
## as the documentation has it
listeners.tcp.default = 5673
default_vhost = shop
default_user=ann
default_pass = 'a # b'
default_user_tags.administrator = true
loopback_users.guest = false
management.tcp.port = 15673   # a comment
management.path_prefix = /mq
prometheus.tcp.ip = 127.0.0.1
heartbeat = 30
frame_max = 131072
channel_max = 100
max_message_size = 1000000
consumer_timeout = 3600000
default_queue_type = quorum
load_definitions = /etc/rabbitmq/definitions.json
vm_memory_high_watermark.absolute = 512MiB
log.console = true
log.console.level = notice
"""


def read(tmp_path: Path, text: str, environment: dict[str, str] | None = None) -> dict[str, Any]:
    (tmp_path / "rabbitmq.conf").write_text(text)
    return collect({"config": str(tmp_path / "rabbitmq.conf")}, environment or {})


def test_common_keys_are_translated_to_settings(tmp_path: Path) -> None:
    values = read(tmp_path, LOCAL)
    assert {name: values[name] for name in ("host", "port", "vhost", "heartbeat", "frame-max")} == {
        "host": "*",
        "port": 5673,
        "vhost": ["shop"],
        "heartbeat": 30,
        "frame-max": 131072,
    }
    assert values["users"] == [{"name": "ann", "password": "a # b", "tags": ["administrator"]}]
    assert values["loopback-users"] == frozenset()
    assert values["max-message-size"] == 1_000_000
    assert values["consumer-timeout"] == 3_600_000
    assert values["default-queue-type"] == "quorum"
    assert values["definitions"] == "/etc/rabbitmq/definitions.json"
    assert (values["management"], values["metrics"]) == (("*", 15673), ("127.0.0.1", 15692))
    assert values["management-prefix"] == "/mq"
    assert values["memory-limit"] == 512 << 20
    assert values["log-level"] == "info"
    assert values["notes"] == []


@pytest.mark.parametrize(
    ("lines", "place", "notes"),
    [
        (["default = 1883"], ("*", 1883), 0),
        (["1 = 10.0.0.5:1884"], ("10.0.0.5", 1884), 0),
        (["1 = 127.0.0.1:1883", "2 = ::1:1883"], ("127.0.0.1", 1883), 1),
        (["1 = [::1]:1883"], ("::1", 1883), 0),
    ],
)
def test_the_mqtt_listener_uses_the_plugins_address(
    tmp_path: Path, lines: list[str], place: tuple[str, int], notes: int
) -> None:
    values = read(tmp_path, "\n".join(f"mqtt.listeners.tcp.{line}" for line in lines))
    assert (values["mqtt"], len(values["notes"])) == (place, notes)


def test_unsupported_keys_are_reported_with_their_line(tmp_path: Path) -> None:
    (tmp_path / "advanced.config").touch()
    values = read(tmp_path, "\n\ncluster_formation.peer_discovery_backend = dns\n")
    assert values["notes"] == [
        f"{tmp_path}/rabbitmq.conf, line 3: cluster_formation.peer_discovery_backend is not "
        "supported and has no effect",
        f"{tmp_path}/advanced.config is ignored: move its settings to rabbitmq.conf, "
        "which supports most of them",
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "a = 1\nheartbeat = often",
            "line 2: heartbeat: 'often': expected a number from 0 to 65535",
        ),
        (
            "listeners.tcp.default = x",
            "line 1: listeners.tcp.default: 'x': expected a number from 0",
        ),
        (
            "ssl_options.verify = peer",
            "line 1: ssl_options.verify: 'peer': expected verify_peer or ",
        ),
        ("ssl_options.fail_if_no_peer_cert = yes", "line 1: .*: 'yes': expected true or false"),
        ("loopback_users.guest = no", "line 1: .*: 'no': expected true or false"),
        ('default_user_tags.monitoring = "true"', "line 1: .*: expected true or false"),
        ("listeners.ssl.default = 0", "line 1: .*: ssl_options.certfile is missing"),
        ("heartbeat", "line 1: expected KEY = VALUE"),
        ("[{rabbit, []}].", "line 1: expected KEY = VALUE"),
    ],
)
def test_an_invalid_line_is_reported(tmp_path: Path, text: str, said: str) -> None:
    with pytest.raises(OptionError, match=said):
        read(tmp_path, text)


def test_a_rabbitmq_file_is_recognized_even_if_it_is_valid_toml(tmp_path: Path) -> None:
    assert read(tmp_path, "management.tcp.port = 7")["management"] == ("*", 7)
    assert len(read(tmp_path, "heartbeat = 5\nnum_acceptors = 1")["notes"]) == 1


def test_true_and_false_are_case_insensitive(tmp_path: Path) -> None:
    values = read(tmp_path, "loopback_users.guest = FALSE\nloopback_users.ann = True")
    assert values["loopback-users"] == {"ann"}


def test_a_tls_listener_can_accompany_or_replace_the_plain_one(tmp_path: Path) -> None:
    tls = """
    listeners.ssl.default = 127.0.0.1:5671
    ssl_options.cacertfile = ca.pem
    ssl_options.certfile = server.pem
    ssl_options.keyfile = key.pem
    ssl_options.verify = verify_peer
    ssl_options.fail_if_no_peer_cert = false
    """
    place = {
        "host": "127.0.0.1",
        "port": 5671,
        "tls-cert": "server.pem",
        "tls-key": "key.pem",
        "tls-ca": "ca.pem",
        "tls-verify": "optional",
    }
    values = read(tmp_path, tls)
    assert (values["port"], values["tls-cert"], values["listen"]) == (5672, None, [place])
    alone = read(tmp_path, f"listeners.tcp = none\n{tls}")
    assert {name: alone[name] for name in place} == place
    assert alone["listen"] == []


def test_a_directory_is_read_in_rabbitmqs_order_and_the_last_value_wins(tmp_path: Path) -> None:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "rabbitmq.conf").write_bytes(
        "heartbeat = 1\r\nframe_max = 9000\r\n".encode("utf-16")
    )
    (tmp_path / "conf.d" / "20-b.conf").write_text("heartbeat = 3")
    (tmp_path / "conf.d" / "10-a.conf").write_text("heartbeat = 2")
    values = collect({"config": str(tmp_path)}, {})
    assert (values["heartbeat"], values["frame-max"]) == (3, 9000)


def test_a_directory_may_start_with_a_tilde(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "rabbitmq.conf").write_text("heartbeat = 1")
    assert collect({"config": "~/etc"}, {})["heartbeat"] == 1


def test_rabbitmq_environment_variables_override_the_file(tmp_path: Path) -> None:
    environment = {
        "RABBITMQ_DEFAULT_USER": "bob",
        "RABBITMQ_DEFAULT_PASS": "secret",
        "RABBITMQ_DEFAULT_VHOST": "orders",
    }
    for values in (collect({}, environment), read(tmp_path, LOCAL, environment)):
        assert values["users"] == [{"name": "bob", "password": "secret", "tags": ["administrator"]}]
        assert values["vhost"] == ["orders"]
    assert collect({}, {"RABBITMQ_DEFAULT_PASS": "x"})["users"][0]["name"] == "guest"
    assert collect({"vhost": ["own"]}, environment)["vhost"] == ["own"]


def test_default_user_permissions_apply_to_the_default_vhost(tmp_path: Path) -> None:
    values = read(
        tmp_path, "default_vhost = shop\ndefault_user = a\ndefault_permissions.write = ^x"
    )
    (user,) = values["users"]
    assert user["permissions"] == {"shop": {"configure": ".*", "write": "^x", "read": ".*"}}


def test_a_relative_memory_limit_is_a_fraction_of_the_machines_memory(tmp_path: Path) -> None:
    half = read(tmp_path, "vm_memory_high_watermark.relative = 0.5")["memory-limit"]
    assert read(tmp_path, "vm_memory_high_watermark = 0.25")["memory-limit"] == half // 2


@pytest.mark.parametrize("share", ["much", "inf", "nan"])
def test_a_relative_memory_limit_must_be_a_number(tmp_path: Path, share: str) -> None:
    with pytest.raises(OptionError, match=f"line 1: vm_memory_high_watermark: '{share}'"):
        read(tmp_path, f"vm_memory_high_watermark = {share}")


def test_a_relative_memory_limit_is_rejected_if_the_memory_size_is_unknown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("os.sysconf")
    with pytest.raises(OptionError, match=r"line 1: .* vm_memory_high_watermark\.absolute"):
        read(tmp_path, "vm_memory_high_watermark.relative = 0.5")


def test_a_value_can_reference_another_key_or_a_variable(tmp_path: Path) -> None:
    text = "default_user = $( default_vhost )-1\ndefault_vhost = shop\ndefault_pass = '$(SECRET)'"
    (user,) = read(tmp_path, text, {"SECRET": "a$(b)"})["users"]
    assert (user["name"], user["password"]) == ("shop-1", "a$(b)")
    with pytest.raises(OptionError, match=r"line 3: default_pass: \$\(SECRET\) is not set"):
        read(tmp_path, text)
    with pytest.raises(OptionError, match=r"\$\(default_user\) is not set"):
        read(tmp_path, "default_user = $(default_user)")


def test_double_quotes_are_part_of_a_value(tmp_path: Path) -> None:
    assert read(tmp_path, 'default_pass = "abc"')["users"][0]["password"] == '"abc"'


def test_any_user_can_be_restricted_to_loopback(tmp_path: Path) -> None:
    assert read(tmp_path, "loopback_users.ann = true")["loopback-users"] == {"ann", "guest"}
    text = "loopback_users.ann = true\nloopback_users.guest = false"
    assert read(tmp_path, text)["loopback-users"] == {"ann"}
