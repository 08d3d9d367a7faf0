"""MiniBroker knows every key of RabbitMQ's schema, and admits the same clients as RabbitMQ."""

from __future__ import annotations

import json
import re
import ssl
import threading

import paho.mqtt.client as paho
import pika
import pytest
import trustme

from minibroker.node.options import OptionError, collect

from ..support.installed import not_installed
from ..support.paho_loop import stop_loop
from ..support.ports import free_ports
from ..support.servers.rabbitmq import INSTALLED, RabbitMQServer
from ..support.servers.serve import MiniBrokerServer

SUBJECT = r"CN=ann\, \C3\A9,OU=a\+b,O=Shop"
SETTINGS = """
listeners.ssl.default = 127.0.0.1:{amqps}
mqtt.listeners.tcp.default = 127.0.0.1:{mqtt}
mqtt.listeners.ssl.default = 127.0.0.1:{mqtts}
ssl_options.certfile = {folder}/server.pem
ssl_options.keyfile = {folder}/server.pem
ssl_options.cacertfile = {folder}/ca.pem
ssl_options.verify = verify_peer
ssl_options.depth = 1
auth_mechanisms.1 = EXTERNAL
auth_mechanisms.2 = AMQPLAIN
mqtt.allow_anonymous = false
default_user = admin
default_pass = secret
load_definitions = {folder}/definitions.json
"""


@pytest.mark.sample("4.2")
@pytest.mark.parametrize("version", ["3.13", "4.2"])
def test_every_key_of_the_schema_is_classified(version, tmp_path):
    text = "".join(
        each.read_text(encoding="utf-8") for each in INSTALLED[version].rglob("*.schema")
    )
    if not text:
        not_installed(INSTALLED[version], f"RabbitMQ {version}")
    keys = set(re.findall(r'\{\s*mapping\s*,\s*"([^"]+)"', re.sub(r"(?m)^\s*%.*", "", text)))
    assert len(keys) > 500
    file, unknown = tmp_path / "rabbitmq.conf", []
    tls = "listeners.ssl.default = 5671\nssl_options.certfile = server.pem\n"
    for key in sorted(keys):
        file.write_text(f"{tls}{key.replace('$', '')} = true")
        try:
            messages = collect({"config": str(file)}, {}).notes
        except OptionError as error:
            messages = [str(error)]
        unknown += [key for message in messages if re.search("is unknown|unknown key", message)]
    assert unknown == []


def amqp_accepts(port, credentials, context=None):
    options = context and pika.SSLOptions(context, "localhost")
    parameters = pika.ConnectionParameters("127.0.0.1", port, "/", credentials, ssl_options=options)
    try:
        pika.BlockingConnection(parameters).close()
    except pika.exceptions.AMQPError, OSError:
        return False
    return True


def mqtt_accepts(port, login=None, context=None):
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, reconnect_on_failure=False)
    reasons, answered = [], threading.Event()
    client.on_connect = lambda *event: (reasons.append(event[3]), answered.set())
    if login:
        client.username_pw_set(*login)
    if context:
        client.tls_set_context(context)
    client.connect("127.0.0.1", port)
    client.loop_start()
    assert answered.wait(60)
    client.disconnect()
    stop_loop(client)
    return not reasons[0].is_failure


def client_context(root, issuer=None, name="ann, é"):
    context = ssl.create_default_context()
    root.configure_trust(context)
    if issuer is not None:
        issuer.issue_cert(
            "client.test", common_name=name, organization_name="Shop", organization_unit_name="a+b"
        ).configure_cert(context)
    return context


@pytest.mark.parametrize("kind", ["minibroker", pytest.param("rabbitmq", marks=pytest.mark.full)])
def test_the_same_configuration_admits_the_same_clients(kind, tmp_path):
    root = trustme.CA(path_length=5)
    root.cert_pem.write_to_path(tmp_path / "ca.pem")
    own = root.issue_cert("localhost", "127.0.0.1")
    own.private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    names, access = [SUBJECT, "bob", "guest"], {"configure": ".*", "write": ".*", "read": ".*"}
    definitions = {
        "vhosts": [{"name": "/"}],
        "users": [{"name": name, "password": "guest", "tags": ""} for name in names],
        "permissions": [{"user": name, "vhost": "/", **access} for name in names],
    }
    (tmp_path / "definitions.json").write_text(json.dumps(definitions))
    amqps, mqtt, mqtts = free_ports(3)
    text = SETTINGS.format(amqps=amqps, mqtt=mqtt, mqtts=mqtts, folder=tmp_path)
    (tmp_path / "rabbitmq.conf").write_text(text)
    options = "--config", str(tmp_path), "--no-management"
    plugins = "rabbitmq_mqtt", "rabbitmq_auth_mechanism_ssl"
    server = (
        RabbitMQServer(tmp_path, *plugins, version="4.2")
        if kind == "rabbitmq"
        else MiniBrokerServer(tmp_path, *options)
    )
    near = root.create_child_ca()
    external, ann = pika.credentials.ExternalCredentials(), client_context(root, near)
    with server:
        accepted = {
            "PLAIN": amqp_accepts(server.port, pika.PlainCredentials("bob", "guest")),
            "distinguished name": amqp_accepts(amqps, external, ann),
            "common name": amqp_accepts(amqps, external, client_context(root, root, "bob")),
            "long chain": amqp_accepts(
                amqps, external, client_context(root, near.create_child_ca())
            ),
            "MQTT password": mqtt_accepts(mqtt, ("bob", "guest")),
            "MQTT default user": mqtt_accepts(mqtt, ("admin", "secret")),
            "MQTT anonymous": mqtt_accepts(mqtt),
            "MQTT certificate": mqtt_accepts(mqtts, context=ann),
            "MQTT password over TLS": mqtt_accepts(mqtts, ("bob", "guest"), ann),
        }
    expected = ["distinguished name", "MQTT password", "MQTT password over TLS"]
    assert [name for name, is_accepted in accepted.items() if is_accepted] == expected
