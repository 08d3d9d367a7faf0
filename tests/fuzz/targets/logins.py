"""Fuzz targets for the configuration readers of `minibroker serve` and for SASL responses."""

import tempfile
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from minibroker import Broker, ManualClock
from minibroker.errors import CommandInvalid
from minibroker.node.option_error import OptionError
from minibroker.node.options import collect
from minibroker.node.rabbitmq_conf.terms import parse_file
from minibroker.server.login import Authenticator
from minibroker.server.sasl import LoginRefused, Peer
from minibroker.server.settings import ServerSettings
from minibroker.wire.amqp import encode_table

from ..target import Target

CONF = [
    b"default_user = a\ndefault_pass = 'b # c'\ndefault_vhost = $(default_user)-$(X)\n"
    b"default_user_tags.monitoring = true\ndefault_permissions.read = ^a\n"
    b"loopback_users.a\\.b = true # comment\ncluster_name = '''\na\n'''\n",
    b"listeners.tcp = none\nlisteners.ssl.1 = [::1]:5671\nssl_options.certfile = c\n"
    b"ssl_options.cacertfile = a\nssl_options.verify = verify_peer\nssl_options.depth = 2\n"
    b"ssl_options.versions.1 = tlsv1.2\nssl_options.ciphers.1 = AES\nmqtt.listeners.ssl.1 = 1\n"
    b"ssl_cert_login_from = subject_alt_name\nssl_cert_login_san_index = 1\n",
    b"auth_mechanisms.1 = PLAIN\nauth_backends.1.authn = internal\nanonymous_login_user = a\n"
    b"mqtt.allow_anonymous = false\nmqtt.listeners.tcp.1 = 1\nmanagement.tcp.ip = 127.0.0.1\n"
    b"prometheus.tcp.listener = ::1:2\nweb_mqtt.tcp.ip = 127.0.0.1\nproxy_protocol = false\n",
    b"handshake_timeout = 100\nconnection_max = 5\nvm_memory_high_watermark.relative = 0.5\n"
    b"max_message_size = 1000\nheartbeat = 5\nlink_max_per_session = 256\nunheard_of = 1\n",
]
CONF_TOKENS = [
    b"$(", b")", b"$(X)", b"$(default_user)", b"'", b"'''", b"#", b"=", b"\n", b" ", b".", b":",
    b"none", b"infinity", b"9", b"\xef\xbb\xbf", b"\r", b"\0", b"\xc2\xb2", b"\\.", b"a = b\n",
]  # fmt: skip
TOML = [
    b'port = 1\nhost = "*"\nuser = ["a:b"]\nvhost = "v"\nfsync = "interval:5"\ntest = true\n'
    b'memory-limit = "1.5GiB"\nhandshake_timeout = 0.5\nauth-mechanisms = "PLAIN"\n'
    b'web-mqtt = false\nmetrics = "none"\nmax-message-size = 100\ncert-login-from = "dns:1"\n',
    b'[[listen]]\nport = 2\ntls-cert = "~/c"\ntls-versions = 1.3\n[[users]]\nname = "a"\n'
    b'password = "b"\ntags = ["c"]\n[users.permissions]\n"/" = { read = ".*" }\n',
]
TOML_TOKENS = [b"[", b"]", b"{", b"a.", b'"', b"9", b"0x", b"inf", b"\\u0000", b"\n", b"1979-05-27"]
ENVIRONMENT = [
    b"MINIBROKER_USER=a:b,c,d:e\nMINIBROKER_VHOST=a,b\nMINIBROKER_MQTT=[::1]:1\n"
    b"MINIBROKER_MEMORY_LIMIT=5%\nMINIBROKER_DATA=~a\nMINIBROKER_ANONYMOUS_PASSWORD=a\n"
    b"RABBITMQ_DEFAULT_USER=a\nRABBITMQ_DEFAULT_PASS=b\nRABBITMQ_DEFAULT_VHOST=c\n"
    b"RABBITMQ_SERVER_START_ARGS=+S 2 -rabbit log [{console,[{level,info}]}] heartbeat 5 -a b"
]
COMPANIONS = [
    b'% a comment\n[{rabbit, [{loopback_users, []}, {a, "b\\""}]}].\0[rabbitmq_management].\0'
    b"export NODE_PORT=\"1\"\nSERVER_START_ARGS='-rabbit heartbeat 5'\n"
]
"""The contents of `advanced.config`, `enabled_plugins` and `rabbitmq-env.conf`."""
TERMS = [
    b"""% a comment\n[{a, 'b\\'c', "d\\x{41}\\101\\n" "e", <<"f"/utf8, 65>>, <<>>, -1.5e3, 1_0,
    16#ff, #{g => [h@i]}, fun j:k/2, {}}].""",
]
ERLANG = [
    b"""[{rabbit, [{tcp_listeners, [1, {"::1", 2}, {{127,0,0,1}, 3}]}, {ssl_listeners, [4]},
    {ssl_options, [{certfile, "/c"}, {versions, ['tlsv1.2']}, {password, "p"}]},
    {loopback_users, [<<"a">>]}, {default_permissions, [<<"a">>, <<>>, <<".*">>]},
    {auth_backends, [{ldap, [internal]}, internal]}, {default_user_tags, [a]},
    {vm_memory_high_watermark, {absolute, "1GB"}}, {consumer_timeout, undefined}]},
    {rabbitmq_management, [{listener, [{ssl, true}, {ip, {0,0,0,0,0,0,0,1}}]}]}, {kernel, []}].""",
]
TERM_TOKENS = [
    *b"[ ] { } << >> #{ => , . ' \\ % [] {a,b}, {a,[ none 9 99# {encrypted,a} /utf8".split(),
    b'"', b"\n", b"\\x{d800}", b"\\0",
]  # fmt: skip
SASL = [
    b"PLAIN \0ann\0secret",
    b"AMQPLAIN " + encode_table({"LOGIN": "ann", "PASSWORD": "secret", "a": [{"b": 1.5}]})[4:],
    b"EXTERNAL ",
]


def read_files(files, config=""):
    with tempfile.TemporaryDirectory() as folder:
        for name, data in files.items():
            Path(folder, name).write_bytes(data)
        collect({"config": str(Path(folder, config))}, {"X": "x"})


def read_file(name, data):
    read_files({name: data}, name)


def read_companions(data):
    names = "advanced.config", "enabled_plugins", "rabbitmq-env.conf"
    # Without `_FILE`, the script cannot name files outside the temporary directory.
    parts = data.replace(b"_FILE", b"").split(b"\0", 2)
    read_files(dict(zip(names, parts, strict=False)))


def read_terms(data):
    parse_file(data.decode(errors="replace"))


def read_environment(data):
    lines = data.replace(b"\0", b"").decode(errors="surrogateescape").split("\n")
    environment = dict(line.partition("=")[::2] for line in lines)
    environment.pop("MINIBROKER_CONFIG", None)
    collect({}, environment)


@cache
def broker():
    with Broker(clock=ManualClock()) as instance:
        instance.add_user("ann", password="secret")
        return instance  # logins only read its users


def log_in(data):
    mechanism, _, response = data.partition(b" ")
    peer = Peer(loopback=False, certificate={"subject": ((("commonName", "bob"),),)})
    authenticator = Authenticator(broker(), ServerSettings(), peer, lambda *_, **__: None)
    with suppress(LoginRefused):
        assert authenticator.authenticate(mechanism.decode(errors="replace"), response) == "ann"
        assert b"secret" in response


ERRORS = (OptionError,)
TARGETS = [
    Target(
        "rabbitmq_conf", partial(read_file, "rabbitmq.conf"), lambda: CONF, ERRORS, CONF_TOKENS, 200
    ),
    Target("erlang_terms", read_terms, lambda: TERMS, (ValueError,), TERM_TOKENS),
    Target(
        "erlang_config",
        partial(read_file, "rabbitmq.config"),
        lambda: ERLANG,
        ERRORS,
        TERM_TOKENS,
        200,
    ),
    Target("toml", partial(read_file, "broker.toml"), lambda: TOML, ERRORS, TOML_TOKENS, 200),
    Target(
        "environment", read_environment, lambda: ENVIRONMENT, ERRORS, [b",", b":", b"\xff", b"9"]
    ),
    Target(
        "companions",
        read_companions,
        lambda: COMPANIONS,
        ERRORS,
        [b"{", b'"', b"%", b" ", b"="],
        200,
    ),
    Target(
        "sasl",
        log_in,
        lambda: SASL,
        (CommandInvalid,),
        [b"\0", b"A\0\0\0\5", b"\1aF\0\0\0\7", b"V"],
    ),
]
