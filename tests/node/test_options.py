"""The sources of the `minibroker serve` options, and the errors for invalid ones."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from minibroker.node.options import OPTIONS, OptionError, check_variable_names, collect

from ..support.platforms import set_home
from .configs import collect_settings


def collected(
    given: dict[str, Any] | None = None,
    environment: dict[str, str] | None = None,
    file: Path | None = None,
    content: str = "",
) -> dict[str, Any]:
    given = dict(given or {})
    if file is not None:
        (file / "broker.toml").write_text(content)
        given["config"] = str(file / "broker.toml")
    return collect_settings(given, environment or {})


def logins(values: dict[str, Any]) -> list[tuple[str, str]]:
    return [(each.name, each.password) for each in values["accounts"]]


def test_unset_options_have_their_defaults() -> None:
    values = collected()
    assert (values["amqp"], values["data"]) == ([("localhost", 5672)], None)
    assert (values["accounts"], values["vhost"], values["mqtt"]) == ([], [], [])
    assert (values["heartbeat"], values["fsync"]) == (60, "always")


def test_precedence_is_command_line_then_environment_then_file(
    tmp_path: Path,
) -> None:
    content = "port = 3\nheartbeat = 3\nframe-max = 9000"
    values = collected(
        {"port": "1"}, {"MINIBROKER_PORT": "2", "MINIBROKER_HEARTBEAT": "2"}, tmp_path, content
    )
    assert (values["amqp"][0][1], values["heartbeat"], values["frame-max"]) == (1, 2, 9000)


def test_the_file_may_be_named_in_the_environment(tmp_path: Path) -> None:
    file = tmp_path / "x.toml"
    file.write_text("port = 7")
    assert collected({}, {"MINIBROKER_CONFIG": str(file)})["amqp"] == [("localhost", 7)]


def test_a_repeatable_option_is_a_list_in_every_source(tmp_path: Path) -> None:
    assert collected({"vhost": ["a", "b"]})["vhost"] == ["a", "b"]
    assert logins(collected({"user": ["ann:a:b"]})) == [("ann", "a:b")]
    assert logins(collected({}, {"MINIBROKER_USER": "ann:x,bob:y"})) == [("ann", "x"), ("bob", "y")]
    assert logins(collected({}, {"MINIBROKER_USER": "ann:x,1,bob:y,"})) == [
        ("ann", "x,1"),
        ("bob", "y,"),
    ]
    assert collected(file=tmp_path, content="vhost = ['a']")["vhost"] == ["a"]
    assert collected(file=tmp_path, content="vhost = 'a'")["vhost"] == ["a"]


def test_spaces_around_commas_in_a_variable_are_ignored() -> None:
    values = collected({}, {"MINIBROKER_USER": "ann:x, y, bob:z", "MINIBROKER_VHOST": "a , b c,"})
    assert (logins(values), values["vhost"]) == ([("ann", "x, y"), ("bob", "z")], ["a", "b c"])


@pytest.mark.parametrize("name", ["broker.toml", "broker.conf", "broker"])
def test_a_file_with_minibroker_keys_is_toml_whatever_its_name(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text('data = "queues"\nmax_queues = 5\nuser = ["ann:x"]\n')
    values = collected({"config": str(tmp_path / name)})
    assert (values["data"], values["max-queues"], logins(values)) == ("queues", 5, [("ann", "x")])


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("memory_limit", "1000", 1000),
        ("memory_limit", "512MB", 512_000_000),
        ("memory_limit", "1GiB", 1 << 30),
        ("memory_limit", "1.5 kib", 1536),
        ("fsync", "never", "never"),
        ("fsync", "interval:100", "interval:100ms"),
        ("fsync", "interval:100ms", "interval:100ms"),
        ("handshake_timeout", "2.5", 2.5),
        ("cors_origins", "http://a:1, *", ("http://a:1", "*")),
        ("control", "0", ("127.0.0.1", 0)),
        ("control", "localhost:80", ("127.0.0.1", 80)),
        ("control", "[::1]:80", ("::1", 80)),
        ("parent_pid", "2", 2),
    ],
)
def test_values_are_parsed_by_type(name: str, text: object, value: object) -> None:
    assert collected({name: text})[name.replace("_", "-")] == value


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("port", "x", "--port: 'x': expected a number from 0 to 65535"),
        ("port", "65536", "a number from 0 to 65535"),
        ("port", "²", "a number from 0 to 65535"),
        ("host", "", "--host: '': must not be empty"),
        ("fsync", "interval:0", "always, never or interval:MILLISECONDS"),
        ("profile", "rabbitmq-9", "one of rabbitmq-3.10, "),
        ("memory_limit", "much", "a size such as 512MB"),
        ("memory_limit", "1XB", "a size such as 512MB"),
        ("handshake_timeout", "0", "a number of seconds greater than 0"),
        ("tls_verify", "maybe", "one of required, optional"),
        ("user", ["ann"], "--user: ***: expected NAME:PASSWORD"),
        ("user", [":secret"], "--user: ***: expected NAME:PASSWORD"),
        ("user", [f"{'n' * 256}:secret"], "--user: ***: expected a name of 1 to 255 bytes"),
        ("user", ["ann:\udcff"], "--user: ***: "),
        ("vhost", ["ä" * 128], "expected a name of 1 to 255 bytes"),
        ("parent_pid", "1", "--parent-pid: '1': expected a process ID greater than 1"),
        (
            "control",
            "0.0.0.0:80",
            "--control: '0.0.0.0:80': expected [HOST:]PORT, where HOST is 127.0.0.1",
        ),
        ("control", "localhost", "a number from 0 to 65535"),
        ("clock", "stopped", "one of system, manual"),
        ("test", "maybe", "--test: 'maybe': expected yes or no"),
        ("vhost", [""], "--vhost: '': expected a name of 1 to 255 bytes"),
    ],
)
def test_an_invalid_value_is_reported_with_its_source(
    name: str, text: object, expected: str
) -> None:
    with pytest.raises(OptionError) as caught:
        collected({name: text})
    assert expected in str(caught.value)
    assert "secret" not in str(caught.value)


def test_an_invalid_environment_value_names_its_variable() -> None:
    with pytest.raises(OptionError, match="MINIBROKER_FRAME_MAX: '1': expected a number from 8192"):
        collected({}, {"MINIBROKER_FRAME_MAX": "1"})


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("port = 'x'", "broker.toml: port: 'x': expected a number"),
        ("port = true", "port: expected a string or a number, not True"),
        ("colour = 1", "unknown option 'colour'"),
        ("port =", "is not valid TOML"),
        ("listen = 5", "'listen' must be an array of tables"),
        ("users = ['ann']", "'users' must be an array of tables"),
        ("[[listen]]\nport = 'x'", "[[listen]] port: 'x': expected a number"),
        ("[[listen]]\nfsync = 'never'", "unknown key 'fsync' in [[listen]]"),
        (
            "[[users]]\ncolour = 1",
            "unknown key 'colour' in [[users]]; valid keys are name, password",
        ),
        ('data = "a\\u0000b"', "data: 'a\\x00b': must not contain a null character"),
        ("frame-max = 9000\nframe_max = 9001", "'frame-max' is set twice"),
        ("[[listen]]\ntls-ca = 'a'\ntls_ca = 'b'", "[[listen]]: 'tls-ca' is set twice"),
    ],
)
def test_an_invalid_file_is_reported_with_the_key(
    tmp_path: Path, content: str, expected: str
) -> None:
    with pytest.raises(OptionError) as caught:
        collected(file=tmp_path, content=content)
    assert expected in str(caught.value)


def test_a_missing_or_binary_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(OptionError, match="nowhere.toml cannot be read: No such file"):
        collect({"config": str(tmp_path / "nowhere.toml")}, {})
    (tmp_path / "bytes.toml").write_bytes(b"\xff\xfe\x00")
    with pytest.raises(OptionError, match="is not valid TOML"):
        collect({"config": str(tmp_path / "bytes.toml")}, {})


def test_a_compose_file_as_the_configuration_points_to_its_flag(tmp_path: Path) -> None:
    (file := tmp_path / "docker-compose.yml").write_text("services:\n  rabbitmq: {}")
    with pytest.raises(OptionError, match=r"use --compose .*docker-compose\.yml"):
        collect({"config": str(file)}, {})


def test_every_option_changes_the_configuration() -> None:
    base = {"tls_cert": "a", "mqtt": ["1"]}
    texts = "7", "9000", "2MB", "yes", "no", "7:5672", "a:b", "never", "3.13", "quorum", "PLAIN"
    texts += "dns", "optional", "1.3", "asyncio", "debug", "json", "manual"

    def changes(option: Any, text: str) -> bool:
        with suppress(OptionError):
            value = [text] if option.repeatable else text
            return collect(base | {option.key: value}, {}) != default
        return False

    default = collect(base, {})
    assert [each.name for each in OPTIONS if not any(changes(each, t) for t in texts)] == []


def test_table_keys_are_parsed_like_options(tmp_path: Path) -> None:
    content = "[[listen]]\nhost = '::1'\nport = 5671\ntls_cert = 'c'\n[[users]]\nname = 'ann'"
    values = collected(file=tmp_path, content=content)
    assert values["amqp/ssl"] == [("::1", 5671, {"cert": "c"})]
    assert logins(values) == [("ann", None)]


def test_every_option_has_a_unique_variable_and_a_help_text() -> None:
    assert len({option.key for option in OPTIONS}) == len(OPTIONS)
    assert all(option.help for option in OPTIONS)


def test_a_flag_is_yes_or_no_in_every_source(tmp_path: Path) -> None:
    assert collected()["test"] is False
    for given in "yes", "true", "1", "on", "YES":
        assert collected({}, {"MINIBROKER_TEST": given})["test"] is True
    assert collected({"test": "yes"}, {"MINIBROKER_TEST": "no"})["test"] is True
    assert collected({}, {"MINIBROKER_TEST": "no"}, tmp_path, "test = true")["test"] is False
    assert collected(file=tmp_path, content="test = true")["test"] is True
    assert collected(file=tmp_path, content="test = 'no'")["test"] is False


def test_test_mode_changes_defaults_but_not_explicit_values() -> None:
    names = ("clock", "control", "heartbeat", "handshake-timeout")
    real, tested = collected(), collected({"test": "yes"})
    assert [real[name] for name in names] == ["system", None, 60, 10.0]
    assert [tested[name] for name in names] == ["manual", ("127.0.0.1", 0), 0, 10.0**9]
    values = collected({"test": "yes", "heartbeat": "60", "clock": "system"})
    assert (values["heartbeat"], values["clock"]) == (60, "system")
    assert all(
        real[name] == tested[name]
        for name in real
        if name not in {*names, "test", "in-memory", "settings"}
    )


def test_unknown_variables_get_a_warning_with_a_suggestion() -> None:
    assert check_variable_names({
        "MINIBROKER_PORT": "1", "MINIBROKER_CONFIG": "x", "MINIBROKER_PASSWORD": "secret",
        "MINIBROKER_COLOUR": "red", "HOME": "/", "MINIBROKER_SERVICE_HOST": "10.0.0.1",
        "MINIBROKER_PORT_5672_TCP_ADDR": "10.0.0.1", "MINIBROKER_TEST_REDIS_URL": "redis://",
    }) == [
        "ignoring unknown environment variable MINIBROKER_COLOUR",
        "ignoring unknown environment variable MINIBROKER_PASSWORD; did you mean "
        "MINIBROKER_TLS_PASSWORD?",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("name", "meant"), [("USERS", "USER"), ("TLS_CERTS", "TLS_CERT"), ("TLSCA", "TLS_CA")]
)
def test_a_misspelled_variable_is_an_error(name: str, meant: str) -> None:
    with pytest.raises(OptionError, match=f"rename it to MINIBROKER_{meant}, or unset it"):
        check_variable_names({f"MINIBROKER_{name}": "x"})


def test_a_file_saved_on_windows_is_read(tmp_path: Path) -> None:
    file = tmp_path / "broker.toml"
    file.write_bytes("port = 7\r\nvhost = ['gr\u00f6\u00dfe']\r\n".encode("utf-8-sig"))
    values = collected({"config": str(file)})
    assert (values["amqp"][0][1], values["vhost"]) == (7, ["gr\u00f6\u00dfe"])


@pytest.mark.parametrize("name", ["broker.toml", "rabbitmq.conf", "rabbitmq.config"])
def test_a_file_in_utf_16_is_rejected_with_its_name(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text("\n", encoding="utf-16-le")
    with pytest.raises(OptionError, match=f"{name}.*UTF-16.*save it as plain UTF-8"):
        collected({"config": str(tmp_path / name)})


def test_paths_may_start_with_a_tilde(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    set_home(monkeypatch, tmp_path)
    (tmp_path / "broker.toml").write_text("data = '~/queues'")
    values = collected({"config": "~/broker.toml"}, {"MINIBROKER_TLS_CERT": "~/cert.pem"})
    assert values["data"] == f"{tmp_path}/queues"
    assert values["amqp/ssl"][0][2] == {"cert": f"{tmp_path}/cert.pem"}


@pytest.mark.parametrize(
    ("text", "profile"),
    [
        ("rabbitmq-3.10", "3.10"),
        ("3.13", "3.13"),
        ("3", "3.13"),
        ("3.8.9-management-alpine", "3.10"),
        ("rabbitmq:3.12-management", "3.13"),
        ("registry.example:5000/bitnami/rabbitmq:3.9.29-debian-11-r5", "3.10"),
        ("registry.example:5000/rabbitmq", "4.2"),
        ("rabbitmq:4-management@sha256:0a1b", "4.2"),
        ("4.0", "4.2"),
        ("4.3", "4.3"),
        ("4.4.0-rc.1", "4.3"),
        ("management", "4.2"),
    ],
)
def test_a_version_or_image_tag_selects_the_closest_profile(text, profile):
    assert collect({"profile": text}, {}).profile.name == f"rabbitmq-{profile}"
