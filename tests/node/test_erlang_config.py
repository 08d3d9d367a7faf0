"""RabbitMQ settings as Erlang terms, and the files of the configuration directory."""

from __future__ import annotations

import pytest

from minibroker.node.options import OptionError
from minibroker.node.rabbitmq_conf.terms import parse_file, parse_term

from .configs import collect_settings

ARGUMENTS = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"
TLS = '{ssl_listeners, [5671]}, {ssl_options, [{certfile, "c"}, %s]}'


@pytest.fixture
def read(tmp_path):
    def collected(files, environment=None, config="", **given):
        for name, content in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(content, encoding="utf-8")
        return collect_settings({"config": str(tmp_path / config), **given}, environment or {})

    return collected


def advanced(settings, application="rabbit"):
    return {"advanced.config": f"[{{{application}, [{settings}]}}]."}


@pytest.mark.parametrize(
    ("text", "term"),
    [
        ("[a, 'B c', {}, [ ], {1, x@y}] % a comment", ["a", "B c", (), [], ("1", "x@y")]),
        (r'"a%\"\\" "\x41\x{e9}\101\^J\s\q"', 'a%"\\AéA\n q'),
        ('[<<"é"/utf8, 65>>, <<>>, << "a" >>]', ["éA", "", "a"]),
        ("[1_000, +1, -2.5e-3, 16#fF]", ["1000", "1", "-2.5e-3", "255"]),
        ("#{a => fun m:f/1}", [("a", "fun m:f/1")]),
    ],
)
def test_a_term_is_parsed(text, term):
    assert parse_term(text) == parse_file(f"{text}\n.\n") == term


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("[hunter2]", "line 1: expected a period"),
        ("[a,\n].", "line 2: expected an Erlang term"),
        ('[\n\n"hunter2].', "line 3: expected an Erlang term"),
        ("[a hunter2].", "line 1: expected a comma or ]"),
        ("[Hunter2].", "line 1: expected an Erlang term"),
        ("[]. [].", "line 1: expected the end of the file"),
        ("[2#9].", "line 1: invalid number"),
        ("[" * 100_000, "line 1: the terms are nested more than 32 deep"),
        ("default_pass = hunter2", "line 1: expected a period"),
        ("[rabbit].", r"expected \[\{APPLICATION"),
        ('[{rabbit, ["hunter2"]}].', r"'rabbit': expected \[\{NAME, VALUE"),
    ],
    ids=lambda value: value[:30],
)
def test_an_invalid_file_is_reported_without_its_content(read, text, error):
    with pytest.raises(OptionError, match=rf"advanced\.config: {error}") as caught:
        read({"advanced.config": text})
    assert "unter2" not in str(caught.value).partition("advanced.config")[2]


def test_the_error_for_a_long_name_gives_the_limit(read):
    with pytest.raises(OptionError, match="the name is longer than 255 characters"):
        read({"advanced.config": "[{rabbit, [{" + "a" * 300 + ", 1}]}]."})


@pytest.mark.parametrize(
    ("application", "settings", "lines"),
    [
        ("rabbit", '{tcp_listeners, [1, {"::1", 2}, {{10,0,0,1}, 3}]}',
         "listeners.tcp.a = 1|listeners.tcp.b = ::1:2|listeners.tcp.c = 10.0.0.1:3"),
        ("rabbit", "{tcp_listeners, []}, " + TLS % "{versions, ['tlsv1.3']}, {password, \"p\"}",
         "listeners.tcp = none|listeners.ssl.1 = 5671|ssl_options.certfile = c"
         "|ssl_options.versions.1 = tlsv1.3|ssl_options.password = p"),
        ("rabbit", "{loopback_users, []}", "loopback_users = none"),
        ("rabbit", '{loopback_users, [<<"a.b">>]}',
         r"loopback_users.guest = false|loopback_users.a\.b = true"),
        ("rabbit", '{default_user, <<"a">>}, {default_pass, <<"b#">>}, {default_user_tags, []},'
         '{default_vhost, <<"v">>}, {default_permissions, [<<"c">>, <<"w">>, <<>>]}',
         "default_user = a|default_pass = 'b#'|default_user_tags.administrator = false"
         "|default_vhost = v|default_permissions.configure = c|default_permissions.write = w"
         "|default_permissions.read = ''"),
        ("rabbit", "{auth_mechanisms, ['PLAIN']}, {auth_backends, [{a, b}, internal]}",
         "auth_mechanisms.1 = PLAIN"),
        ("rabbit", '{vm_memory_high_watermark, {absolute, "1GB"}}',
         "vm_memory_high_watermark.absolute = 1GB"),
        ("rabbit", "{vm_memory_high_watermark, 0.5}, {log, [{console, [{level, debug}]}]}",
         "vm_memory_high_watermark.relative = 0.5|log.console.level = debug"),
        ("rabbit", '{definitions, [{local_path, "d"}]}', "definitions.local.path = d"),
        ("rabbit", "{consumer_timeout, undefined}", "consumer_timeout = 1000000000000"),
        ("rabbit", "{load_definitions, none}, {ssl_options, []}, {default_users, []}", ""),
        ("rabbit", "{cluster_nodes, {[a], disc}}, {tcp_listen_options, [binary, {a, b}]}", ""),
        ("rabbit", '{mqtt, [{vhost, "v"}]}, {rabbitmq_management, [{load_definitions, "d"}]}', ""),
        ("rabbitmq_management", '{listener, [{port, 1}, {ssl, false}]}, {load_definitions, "d"}',
         "management.tcp.port = 1|management.load_definitions = d"),
        ("rabbitmq_management", '{ssl_config, [{port, 1}, {ssl_opts, [{certfile, "c"}]}]}',
         "management.ssl.port = 1|management.ssl.certfile = c"),
        ("rabbitmq_management", '{cors_allow_origins, ["*"]}, {cors_max_age, 5}',
         "management.cors.allow_origins.1 = *|management.cors.max_age = 5"),
        ("rabbitmq_management", "{cors_allow_origins, []}, {cors_max_age, undefined}", ""),
        ("rabbitmq_mqtt", '{tcp_listeners, [1]}, {exchange, <<"e">>}, {allow_anonymous, false}',
         "mqtt.listeners.tcp.1 = 1|mqtt.exchange = e|mqtt.allow_anonymous = false"),
        ("rabbitmq_stomp", '{tcp_listeners, [1]}, {default_user, [{login, "a"}, {passcode, "b"}]}',
         "stomp.listeners.tcp.1 = 1|stomp.default_user = a|stomp.default_pass = b"),
        ("rabbitmq_stomp", "{default_user, []}, {trailing_lf, true}", "stomp.default_user = none"),
        ("rabbitmq_web_stomp", "{tcp_config, [{port, 1}]}, {ssl_config, []}, {ws_frame, binary}",
         "web_stomp.tcp.port = 1|web_stomp.ws_frame = binary"),
        ("rabbitmq_web_stomp", "{tcp_config, [{port, 1}]}, {ssl_config, [{ciphers, [{a}]}]}", ""),
        ("rabbitmq_prometheus", "{tcp_config, []}, {return_per_object_metrics, true}",
         "prometheus.tcp.listener = none|prometheus.return_per_object_metrics = true"),
        ("kernel", "{net_ticktime, 5}", ""),
    ],
)  # fmt: skip
def test_a_setting_means_the_same_as_its_keys(read, application, settings, lines):
    expected = read({"rabbitmq.conf": lines.replace("|", "\n")})
    found = read({"rabbitmq.conf": "", **advanced(settings, application)})
    assert found | {"notes": []} == expected | {"notes": []}


@pytest.mark.parametrize(
    ("application", "settings", "named"),
    [
        ("rabbit", "{auth_backends, [rabbit_auth_backend_ldap]}", "auth_backends"),
        ("rabbit", "{auth_backends, [{internal, [internal, http]}]}", "auth_backends"),
        ("rabbit", "{auth_backends, []}", "auth_backends"),
        ("rabbit", "{auth_backends, ldap}", "auth_backends"),
        ("rabbit", "{auth_mechanisms, []}", "auth_mechanisms"),
        ("rabbit", "{default_pass, []}", "default_pass"),
        ("rabbit", "{default_pass, <<>>}", "default_pass"),
        ("rabbit", '{default_pass, {encrypted, <<"hunter2">>}}', "default_pass: encrypted"),
        ("rabbit", '{default_permissions, [<<"a">>]}', "default_permissions"),
        ("rabbit", '{default_users, [{<<"a">>, [{password, "hunter2"}]}]}', "default_users.a"),
        ("rabbit", '{definitions, [{url, "https://a:hunter2@b"}]}', "definitions.url"),
        ("rabbit", "{loopback_users, [{a}]}", "loopback_users"),
        ("rabbit", "{tcp_listeners, [{1}]}", "tcp_listeners"),
        ("rabbit", "{quorum_queues_enabled, false}", "quorum_queues_enabled"),
        ("rabbit", TLS % "{verify_fun, {fun a:b/3, []}}", "ssl_options.verify_fun"),
        ("rabbit", TLS % "{ciphers, [{rsa, aes_256_cbc, sha}]}", "ssl_options.ciphers"),
        ("rabbitmq_management", "{disable_basic_auth, true}", "disable_basic_auth"),
        ("rabbitmq_management", "{listener, [{ip, {127, 1}}]}", "listener.ip"),
        ("rabbitmq_mqtt", "{max_connections, 5}", "max_connections"),
        ("rabbitmq_trust_store", '{directory, "a"}', "directory"),
        ("rabbitmq_web_dispatch", "{auth_backends, [oauth2]}", "auth_backends"),
        ("ssl", "{protocol_version, ['tlsv1.3']}", "protocol_version"),
    ],
)
def test_a_restriction_that_cannot_be_honoured_stops_the_start(read, application, settings, named):
    with pytest.raises(OptionError, match=f"advanced.config: {application}.{named}") as caught:
        read(advanced(settings, application))
    assert "hunter2" not in str(caught.value)


def test_arguments_override_terms_which_override_keys(read):
    files = {
        "rabbitmq.conf": "heartbeat = 1\nchannel_max = 1\nframe_max = 10001",
        **advanced("{heartbeat, 2}, {channel_max, 9}, {channel_max, 2}"),
    }
    arguments = "+S 2:2 -setcookie hunter2 -rabbit heartbeat 9 -rabbit heartbeat 3 heartbeat 9"
    values = read(files, {ARGUMENTS: arguments})
    assert (values["frame-max"], values["channel-max"], values["heartbeat"]) == (10001, 2, 3)
    assert values["notes"] == [f"{ARGUMENTS}: not supported and without effect: +S, -setcookie"]


def test_a_setting_replaces_all_of_its_keys(read):
    conf = "listeners.tcp.a = 1\nlisteners.tcp.b = 2\nloopback_users.guest = false"
    terms = advanced('{tcp_listeners, [3]}, {loopback_users, [<<"guest">>]}')
    values = read({"rabbitmq.conf": conf, **terms})
    assert (values["amqp"], values["loopback-users"]) == ([("*", 3)], {"guest"})


def test_the_classic_file_replaces_the_other_two_but_not_conf_d(read, tmp_path):
    files = {
        "rabbitmq.config": "[{rabbit, [{heartbeat, 1}]}].",
        "rabbitmq.conf": "channel_max = 2",
        "conf.d/a.conf": "heartbeat = 3\nframe_max = 10003",
        **advanced("{channel_max, 4}"),
    }
    values = read(files)
    assert (values["heartbeat"], values["channel-max"], values["frame-max"]) == (1, 2047, 10003)
    assert values["notes"] == [
        f"{tmp_path}: files that are not used: advanced.config, rabbitmq.conf"
    ]
    assert read({}, config="rabbitmq.config")["heartbeat"] == 1


def test_byte_order_mark_and_line_endings_make_no_difference(read, tmp_path):
    text = '% a comment\n[{rabbit,\n[{default_vhost, <<"é"/utf8>>}]}].\n'
    (tmp_path / "rabbitmq.config").write_text(text, encoding="utf-8-sig", newline="\r\n")
    assert read({})["vhost"] == ["é"]


def test_arguments_apply_without_files_and_from_the_environment_file(read):
    values = collect_settings({}, {ARGUMENTS: '-rabbitmq_management load_definitions "d"'})
    assert (values["definitions"], values["default-user"].is_implicit) == ("d", False)
    script = 'SERVER_ADDITIONAL_ERL_ARGS="-pa x\n  -rabbit \\\n load_definitions \\"d\\""\n'
    assert read({"rabbitmq-env.conf": script})["definitions"] == "d"


@pytest.mark.parametrize("arguments", ["-rabbit load_definitions /d", "-rabbit a [b, c]"])
def test_invalid_arguments_are_reported(arguments):
    with pytest.raises(OptionError, match=f"{ARGUMENTS}: -rabbit: expected"):
        collect_settings({}, {ARGUMENTS: arguments})


def test_a_variable_that_names_a_file_is_reported_without_a_directory():
    (note,) = collect_settings({}, {"RABBITMQ_CONFIG_FILE": "a"})["notes"]
    assert note.startswith("RABBITMQ_CONFIG_FILE has no effect")


def test_each_unused_file_is_reported(read, tmp_path):
    names = "a.json", "b.json", "conf.d/c.txt", "conf.d/d.conf", "tls/e", "tls/f", "..data/g"
    files = dict.fromkeys(names, "") | {"rabbitmq.conf": f"load_definitions = {tmp_path}/a.json"}
    values = read(files, tls_cert=str(tmp_path / "tls" / "e"))
    assert values["notes"] == [f"{tmp_path}: files that are not used: b.json, conf.d/c.txt, tls/f"]
    (note,) = read({}, config="rabbitmq.conf")["notes"]
    assert "not used: conf.d; --config" in note


@pytest.mark.parametrize(
    ("path", "found"),
    [("/etc/rabbitmq/in/d.x", "in/d.x"), ("/missing/in/d.x", "in/d.x"), ("/missing/d.x", "d.x")],
)
def test_a_path_in_the_container_is_found_in_the_directory(read, tmp_path, path, found):
    values = read({"rabbitmq.conf": f"load_definitions = {path}", "in/d.x": "", "d.x": ""})
    assert values["definitions"] == str(tmp_path / found)
    assert f"{path} does not exist, so {tmp_path / found} is used" in values["notes"]


def test_variables_can_name_files_in_the_container(read):
    files = {
        "main.conf": "heartbeat = 1",
        "more/a.conf": "channel_max = 2",
        "terms": "[{rabbit, [{frame_max, 10003}]}].",
        "plugins": "[].",
    }
    environment = {
        "RABBITMQ_CONFIG_FILE": "/missing/main",
        "RABBITMQ_CONFIG_FILES": "/missing/more/*.conf",
        "RABBITMQ_ADVANCED_CONFIG_FILE": "/missing/terms",
        "RABBITMQ_ENABLED_PLUGINS_FILE": "/missing/plugins",
    }
    values = read(files, environment)
    found = [values[name] for name in ("heartbeat", "channel-max", "frame-max", "http")]
    assert found == [1, 2, 10003, []]


@pytest.mark.parametrize("application", ["stomp", "web_stomp", "auth_backend_http"])
@pytest.mark.parametrize("words", ["name", "name /unquoted"])
def test_a_malformed_argument_of_an_optional_plugin_is_only_a_warning(application, words):
    values = collect_settings({}, {ARGUMENTS: f"-rabbitmq_{application} {words}"})
    assert f"rabbitmq_{application}" in str(values["notes"])
