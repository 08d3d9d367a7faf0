"""The environment variables of Bitnami's image."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker.node.options import OptionError, collect
from minibroker.node.startup import prepare

from .configs import settings_of


def read(given=None, **variables):
    return settings_of(configure(given, **variables))


def configure(given=None, **variables):
    environment = {f"RABBITMQ_{name}": str(value) for name, value in variables.items()}
    return collect({"bitnami": "yes"} if given is None else given, environment)


def login(values):
    user = values["default-user"]
    return user.name, user.password, user.vhost


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, ("user", "bitnami", "/")),
        ({"USERNAME": "a.b", "PASSWORD": "$(x)#", "VHOST": "eu"}, ("a.b", "$(x)#", "eu")),
        ({"DEFAULT_USER": "ann", "PASSWORD": "secret"}, ("ann", "secret", "/")),
    ],
)
def test_the_login_is_that_of_the_image(tmp_path, variables, expected):
    for config in (None, str(tmp_path)):
        values = read({"bitnami": "yes", "config": config}, **variables)
        assert (login(values), values["notes"]) == (expected, [])
        assert expected[0] in values["loopback-users"]


def test_variables_that_may_belong_to_a_client_only_cause_a_warning():
    values = read({}, USERNAME="shop", PASSWORD="secret")
    assert values["default-user"] is None
    assert "ignores RABBITMQ_USERNAME, RABBITMQ_PASSWORD; " in values["notes"][0]
    assert read({}, USERNAME="guest", PASSWORD="x", DEFAULT_PASS="x", VHOST="/")["notes"] == []
    assert read({"bitnami": "no"}, PASSWORD="secret", SECURE_PASSWORD="yes")["notes"] == []


def test_a_variable_that_no_client_reads_identifies_the_image():
    values = read({}, USERNAME="shop", PASSWORD="secret", SECURE_PASSWORD="yes")
    assert login(values) == ("shop", "secret", "/")


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"NODE_PORT_NUMBER": 5673}, {"amqp": [("localhost", 5673)]}),
        ({"MANAGER_PORT_NUMBER": 7, "MANAGEMENT_BIND_IP": "::1"}, {"http": [("::1", 7)]}),
        ({"MANAGEMENT_ALLOW_WEB_ACCESS": "True"}, {"loopback-users": {"guest"}}),
        ({"VM_MEMORY_HIGH_WATERMARK": "0.5"}, {"memory-limit": "50%"}),
        ({"VM_MEMORY_HIGH_WATERMARK": "40%"}, {"memory-limit": "40%"}),
        ({"VM_MEMORY_HIGH_WATERMARK": "1GiB"}, {"memory-limit": 1 << 30}),
        ({"DISK_FREE_ABSOLUTE_LIMIT": "1GB"}, {"disk-free-limit": 10**9}),
        ({"PLUGINS": "rabbitmq_web_stomp"}, {"http/web-stomp": [("localhost", 15674)]}),
        ({"PLUGINS": "rabbitmq_mqtt;x"}, {"mqtt": [("localhost", 1883)], "http": []}),
        ({"LOAD_DEFINITIONS": "yes"}, {"definitions": "/app/load_definition.json"}),
        ({"SSL_CERT_FILE": "s.pem", "SSL_CACERTFILE": "ca.pem"},
         {"amqp/ssl": [("*", 5671, {"cert": "s.pem"})],
          "https": [("*", 15671, {"cert": "s.pem", "ca": "ca.pem"})]}),
        ({"ENABLE_LDAP": "yes", "UPDATE_PASSWORD": "no"},
         {"notes": ["RABBITMQ_ENABLE_LDAP in the environment is not supported and has no effect"]}),
    ],
)  # fmt: skip
def test_a_variable_has_its_effect_or_causes_a_warning(variables, expected):
    values = read(**variables)
    assert {name: values[name] for name in expected} == expected


def test_custom_conf_adds_to_the_variables_and_rabbitmq_conf_replaces_them(tmp_path):
    given = {"bitnami": "yes", "config": str(tmp_path)}
    (tmp_path / "custom.conf").write_text("heartbeat = 7")
    (tmp_path / "pw").write_bytes(b"secret\r\n")
    values = read(given, PASSWORD_FILE="/run/secrets/pw")
    assert (login(values), values["heartbeat"]) == (("user", "secret", "/"), 7)
    (tmp_path / "rabbitmq.conf").write_text("default_user = ann")
    values = read(given)
    assert login(values) == ("ann", "guest", "/")
    assert "replaces the settings from the variables" in values["notes"][0]


@pytest.mark.parametrize("loads_definitions", ["no", "yes"])
def test_the_user_can_use_each_listed_virtual_host(tmp_path, loads_definitions):
    (file := tmp_path / "definitions.json").write_text('{"vhosts": [{"name": "/"}]}')
    with Broker() as broker:
        config = configure(VHOSTS="/a b", LOAD_DEFINITIONS=loads_definitions, DEFINITIONS_FILE=file)
        prepare(broker, config)
        assert broker.users.verify("user", b"bitnami")
        assert broker.users.get("user").permissions.keys() == {"/", "/a", "b"}


def test_a_hashed_password_is_not_replaced_by_the_default_password():
    with pytest.raises(OptionError, match="set RABBITMQ_PASSWORD instead"):
        configure(HASHED_PASSWORD="kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR")
