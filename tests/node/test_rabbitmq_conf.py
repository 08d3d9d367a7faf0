"""Reading a RabbitMQ configuration in `minibroker serve`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from minibroker import Broker
from minibroker.node.accounts import DefaultUser
from minibroker.node.options import OptionError, collect
from minibroker.node.startup import prepare
from minibroker.server.protocols import MANAGEMENT

from ..support.platforms import set_home
from .configs import collect_settings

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
    (tmp_path / "rabbitmq.conf").write_text(text, encoding="utf-8")
    return collect_settings({"config": str(tmp_path / "rabbitmq.conf")}, environment or {})


def test_common_keys_are_translated_to_settings(tmp_path: Path) -> None:
    values = read(tmp_path, LOCAL)
    assert {name: values[name] for name in ("amqp", "vhost", "heartbeat", "frame-max")} == {
        "amqp": [("*", 5673)],
        "vhost": ["shop"],
        "heartbeat": 30,
        "frame-max": 131072,
    }
    assert values["default-user"] == DefaultUser(
        "ann", "a # b", ["administrator"], "shop", None, is_implicit=False
    )
    assert values["loopback-users"] == frozenset()
    assert values["max-message-size"] == 1_000_000
    assert values["consumer-timeout"] == 3_600_000
    assert values["default-queue-type"] == "quorum"
    assert values["definitions"] == "/etc/rabbitmq/definitions.json"
    assert (values["http"], values["http/prometheus"]) == ([("*", 15673)], [("127.0.0.1", 15692)])
    assert values["paths"][MANAGEMENT] == "/mq"
    assert values["memory-limit"] == 512 << 20
    assert values["log-level"] == "info"
    assert values["notes"] == []


@pytest.mark.parametrize(
    ("lines", "addresses"),
    [
        (["default = 1883"], [("*", 1883)]),
        (["1 = 10.0.0.5:1884"], [("10.0.0.5", 1884)]),
        (["1 = 127.0.0.1:1883", "2 = ::1:1883"], [("127.0.0.1", 1883), ("::1", 1883)]),
        (["1 = [::1]:1883"], [("::1", 1883)]),
    ],
)
def test_each_mqtt_listener_has_its_address(tmp_path, lines, addresses):
    values = read(tmp_path, "\n".join(f"mqtt.listeners.tcp.{line}" for line in lines))
    assert (values["mqtt"], values["notes"]) == (addresses, [])


def test_unsupported_keys_are_reported_with_their_line(tmp_path: Path) -> None:
    values = read(tmp_path, "\n\ncluster_formation.peer_discovery_backend = dns\n")
    assert values["notes"] == [
        f"{tmp_path / 'rabbitmq.conf'}, line 3: cluster_formation.peer_discovery_backend is not "
        "supported and has no effect",
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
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
        ("include a.conf", "line 1: expected KEY = VALUE; use conf.d instead"),
        ("a = '''\n\n'''\n\nb", "line 5: expected KEY = VALUE"),
        ("heartbeat", "line 1: expected KEY = VALUE"),
        ("[{rabbit, []}].", "line 1: expected KEY = VALUE"),
    ],
)
def test_an_invalid_line_is_reported(tmp_path: Path, text: str, expected: str) -> None:
    with pytest.raises(OptionError, match=expected):
        read(tmp_path, text)


def test_a_rabbitmq_file_is_recognized_even_if_it_is_valid_toml(tmp_path: Path) -> None:
    assert read(tmp_path, "management.tcp.port = 7")["http"] == [("*", 7)]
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
    options = {"cert": "server.pem", "key": "key.pem", "ca": "ca.pem", "verify": "optional"}
    for line, plain in (("", [("localhost", 5672)]), ("listeners.tcp = none", [])):
        values = read(tmp_path, f"{line}\n{tls}")
        assert (values["amqp"], values["amqp/ssl"]) == (plain, [("127.0.0.1", 5671, options)])


def test_a_directory_is_read_in_rabbitmqs_order_and_the_last_value_wins(tmp_path: Path) -> None:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "rabbitmq.conf").write_bytes(b"heartbeat = 1\r\nframe_max = 9000\r\n")
    (tmp_path / "conf.d" / "20-b.conf").write_text("heartbeat = 3")
    (tmp_path / "conf.d" / "10-a.conf").write_text("heartbeat = 2")
    values = collect_settings({"config": str(tmp_path)}, {})
    assert (values["heartbeat"], values["frame-max"]) == (3, 9000)


def test_a_directory_may_start_with_a_tilde(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_home(monkeypatch, tmp_path)
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "rabbitmq.conf").write_text("heartbeat = 1")
    assert collect_settings({"config": "~/etc"}, {})["heartbeat"] == 1


def test_rabbitmq_environment_variables_override_the_file(tmp_path: Path) -> None:
    environment = {
        "RABBITMQ_DEFAULT_USER": "bob",
        "RABBITMQ_DEFAULT_PASS": "secret",
        "RABBITMQ_DEFAULT_VHOST": "orders",
    }
    for values in (collect_settings({}, environment), read(tmp_path, LOCAL, environment)):
        assert (values["default-user"].name, values["default-user"].password) == ("bob", "secret")
        assert values["vhost"] == ["orders"]
    assert collect_settings({}, {"RABBITMQ_DEFAULT_PASS": "x"})["default-user"].name == "guest"
    assert collect_settings({"vhost": ["own"]}, environment)["vhost"] == ["own", "orders"]


def test_disk_free_limit_is_a_size_or_a_multiple_of_the_memory(tmp_path: Path) -> None:
    def limit(*lines: str) -> int:
        text = "".join(f"disk_free_limit.{line}\n" for line in lines)
        return read(tmp_path, text)["disk-free-limit"]

    assert limit("absolute = 2GB", "relative = 1.0") == 2 * 10**9
    assert limit("relative = 2.0") == 2 * limit("relative = 1") > 0


def test_a_relative_memory_limit_becomes_a_percentage(tmp_path: Path) -> None:
    assert read(tmp_path, "vm_memory_high_watermark.relative = 0.5")["memory-limit"] == "50%"
    assert read(tmp_path, "vm_memory_high_watermark = 0.255")["memory-limit"] == "25.5%"


@pytest.mark.parametrize("share", ["much", "inf", "nan"])
def test_a_relative_memory_limit_must_be_a_number(tmp_path: Path, share: str) -> None:
    with pytest.raises(OptionError, match=f"line 1: vm_memory_high_watermark: '{share}'"):
        read(tmp_path, f"vm_memory_high_watermark = {share}")


def test_a_value_can_reference_another_key_or_a_variable(tmp_path: Path) -> None:
    text = "default_user = $( default_vhost )-1\ndefault_vhost = shop\ndefault_pass = '$(SECRET)'"
    user = read(tmp_path, text, {"SECRET": "a$(b)"})["default-user"]
    assert (user.name, user.password) == ("shop-1", "a$(b)")
    with pytest.raises(OptionError, match=r"line 3: default_pass: \$\(SECRET\) is not set"):
        read(tmp_path, text)
    with pytest.raises(OptionError, match=r"\$\(default_user\) is not set"):
        read(tmp_path, "default_user = $(default_user)")


def test_double_quotes_are_part_of_a_value(tmp_path: Path) -> None:
    assert read(tmp_path, 'default_pass = "abc"')["default-user"].password == '"abc"'


def test_any_user_can_be_restricted_to_loopback(tmp_path: Path) -> None:
    assert read(tmp_path, "loopback_users.ann = true")["loopback-users"] == {"ann", "guest"}
    text = "loopback_users.ann = true\nloopback_users.guest = false"
    assert read(tmp_path, text)["loopback-users"] == {"ann"}


@pytest.mark.parametrize(
    ("text", "password"),
    [
        ("a b  # comment", "a b"),
        ("'''a#'b'''", "a#'b"),
        ("'''\nfirst\nsecond\n''' # comment", "first\nsecond"),
        ("it's", "it's"),
        ("a\x0cb\u2028c", "a\x0cb\u2028c"),
    ],
)
def test_quotes_and_comments_delimit_a_value(tmp_path, text, password):
    assert read(tmp_path, f"default_pass = {text}\n")["default-user"].password == password


def test_a_key_can_contain_an_escaped_dot(tmp_path):
    assert "a.b" in read(tmp_path, r"loopback_users.a\.b = true")["loopback-users"]


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_byte_order_mark_and_line_endings_make_no_difference(tmp_path, newline):
    expected = read(tmp_path, LOCAL)
    (tmp_path / "rabbitmq.conf").write_text(LOCAL, encoding="utf-8-sig", newline=newline)
    assert collect_settings({"config": str(tmp_path)}, {}) == expected


def doubling(first, count):
    lines = [f"log.a{n} = $(log.a{n - 1})$(log.a{n - 1})" for n in range(1, count)]
    return "\n".join([f"log.a0 = {first}", *lines])


def test_references_cannot_grow_exponentially(tmp_path):
    with pytest.raises(OptionError, match="references insert more than 250000 characters"):
        read(tmp_path, doubling("x", 100))
    assert len(read(tmp_path, doubling("''", 100))["notes"]) == 100


def test_references_cannot_exhaust_the_stack(tmp_path):
    with pytest.raises(OptionError, match=r"line 1: a0: \$\(NAME\) is nested more than 32 deep"):
        read(tmp_path, "\n".join(f"a{n} = $(a{n + 1})" for n in range(5000)))


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize(
    ("start", "repeated"),
    [("a", " "), ("", "a"), ("a = b", " "), ("a = $(", " "), ("a = ", "$("), ("a = '''", "'a")],
)
def test_a_long_line_is_parsed_in_linear_time(tmp_path, start, repeated):
    with pytest.raises(OptionError, match="expected KEY = VALUE|is not set"):
        read(tmp_path, f"{start}{repeated * 2_000_000}x\nb = $(missing)")


def test_the_number_of_unknown_keys_is_limited(tmp_path):
    with pytest.raises(OptionError, match="line 101: a100: more than 100 keys are unknown"):
        read(tmp_path, "\n".join(f"a{n} = 1" for n in range(101)))


def test_the_file_extension_is_case_insensitive(tmp_path):
    (tmp_path / "RABBITMQ.CONF").write_text("default_vhost = shop")
    assert collect_settings({"config": str(tmp_path / "RABBITMQ.CONF")}, {})["vhost"] == ["shop"]


def test_the_channel_limit_has_the_name_of_rabbitmq_4_3(tmp_path):
    assert read(tmp_path, "max_channels_per_connection = 7")["channel-max"] == 7


def test_the_cors_keys_become_settings(tmp_path):
    lines = "allow_origins.1 = http://a:4200", "allow_origins.2 = *", "max_age = 5"
    values = read(tmp_path, "\n".join(f"management.cors.{each}" for each in lines))
    found = values["cors-origins"], values["cors-max-age"], values["notes"]
    assert found == (("http://a:4200", "*"), 5, [])


@pytest.mark.parametrize(
    "name",
    ["rabbitmq.conf", "advanced.config", "enabled_plugins", "rabbitmq-env.conf", "conf.d/b.conf"],
)
def test_the_empty_directory_that_docker_leaves_for_a_missing_file_is_skipped(tmp_path, name):
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d" / "a.conf").write_text("heartbeat = 7")
    (tmp_path / name).mkdir()
    values = collect_settings({"config": str(tmp_path)}, {})
    assert (values["heartbeat"], len(values["http"])) == (7, 1)
    assert ["is an empty directory" in each for each in values["notes"]] == [True]
    (tmp_path / name / "content").touch()
    with pytest.raises(OptionError, match="cannot be read"):
        collect({"config": str(tmp_path)}, {})


def test_the_cluster_name_becomes_the_global_parameter(tmp_path):
    (tmp_path / "rabbitmq.conf").write_text("cluster_name = shop")
    with Broker() as broker:
        prepare(broker, collect({"config": str(tmp_path)}, {}))
        assert broker.parameters("", vhost=None)["", "cluster_name"] == "shop"


@pytest.mark.parametrize("is_term", [False, True])
@pytest.mark.parametrize(
    ("profile", "value"), [("rabbitmq-4.3", "true"), ("rabbitmq-4.2", "false")]
)
def test_deprecated_features_can_be_permitted_and_denied(tmp_path, profile, value, is_term):
    names = "transient_nonexcl_queues", "global_qos", "queue_master_locator", "ram_node_type"
    text = "".join(f"deprecated_features.permit.{name} = {value}\n" for name in names)
    if is_term:
        text, pairs = "", ", ".join(f"{name} => {value}" for name in names)
        term = "[{rabbit, [{permit_deprecated_features, #{" + pairs + "}}]}]."
        (tmp_path / "advanced.config").write_text(term)
    values = read(tmp_path, text, {"MINIBROKER_PROFILE": profile})
    found = values["profile"]
    permitted = (
        found.transient_nonexclusive_queues,
        found.global_qos,
        not found.master_locator_refused,
    )
    assert set(permitted) == {value == "true"}
    assert values["newest-profile"].transient_nonexclusive_queues == (value == "true")
    assert ["ram_node_type is not supported" in each for each in values["notes"]] == [True]


@pytest.mark.parametrize(
    ("variable", "name"),
    [
        ("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/absent"),
        ("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/absent.conf"),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", "/etc/rabbitmq/absent.config"),
    ],
)
def test_a_variable_that_names_no_file_causes_a_warning(tmp_path, variable, name):
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d" / "a.conf").write_text("heartbeat = 7")
    values = collect_settings({"config": str(tmp_path)}, {variable: name})
    assert values["heartbeat"] == 7
    assert values["notes"] == [f"{variable} has no effect, because {name} does not exist"]


@pytest.mark.parametrize(
    ("text", "given", "expected"),
    [
        ("", {}, []),
        ("", {"web_ui": "yes"}, [(15672, True)]),
        ("management.tcp.port = 8080", {"web_ui": "yes"}, [(8080, False)]),
        ("", {"web_ui": "yes", "management": "9000"}, [(9000, False)]),
        ("", {"web_ui": "yes", "management": "none"}, []),
        ("", {"web_ui": "yes", "no_management": "yes"}, []),
    ],
)
def test_web_ui_replaces_the_management_plugin(tmp_path, text, given, expected):
    (tmp_path / "rabbitmq.conf").write_text(text)
    (tmp_path / "enabled_plugins").write_text("% none\n[].")
    listeners = collect({"config": str(tmp_path), **given}, {}).listeners_of(MANAGEMENT)
    assert [(each.port, each.is_replaceable) for each in listeners] == expected


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("mqtt.max_session_expiry_interval_seconds = 604800", 604_800),
        ("mqtt.max_session_expiry_interval_seconds = infinity", 315_360_000),
        ("mqtt.subscription_ttl = 1800000", 1800),
        ("mqtt.subscription_ttl = undefined", 315_360_000),
    ],
)
def test_the_mqtt_session_expiry_is_applied(tmp_path: Path, line: str, seconds: int) -> None:
    values = read(tmp_path, line)
    assert (values["mqtt-max-session-expiry"], values["notes"]) == (seconds, [])
