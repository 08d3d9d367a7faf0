"""The choice of the service, and its image, ports and volumes."""

from pathlib import Path

import pytest

from minibroker.cli import make_parser
from minibroker.container import compose
from minibroker.model.profile import profile_for_version
from minibroker.node.options import collect

PLUGINS, DEFAULTS = "/etc/rabbitmq/enabled_plugins", "/etc/rabbitmq/conf.d/10-defaults.conf"
METRICS, BOTH = b"[rabbitmq_prometheus].\n", b"[rabbitmq_management,rabbitmq_prometheus].\n"


@pytest.mark.parametrize(
    ("image", "version", "plugins", "bitnami"),
    [
        ("rabbitmq", "latest", METRICS, None),
        ("rabbitmq:3.13-management-alpine@sha256:00", "3.13", BOTH, None),
        ("public.ecr.aws/docker/library/rabbitmq:3-management", "3", BOTH, None),
        ("registry:5000/rabbitmq:3.10", "3.10", METRICS, None),
        ("masstransit/rabbitmq", "latest", BOTH, None),
        ("docker.io/bitnamilegacy/rabbitmq:3.12.1-debian-11-r0", "3.12", None, "yes"),
        ("someone/rabbitmq-delayed-message-exchange:3.13.3-management", "3.13", None, None),
        ("someone/rabbitmq:1.0", None, None, None),
    ],
)
def test_the_image_determines_the_profile_and_plugins(project, image, version, plugins, bitnami):
    others = "  a: {image: kbudde/rabbitmq-exporter}\n  b: {image: me/rabbitmq-consumer}"
    project.broker(image=image, rest=others)
    given = project.translate().given
    assert given["profile"] == (version and profile_for_version(version).name)
    assert (project.files().get(PLUGINS), given["bitnami"]) == (plugins, bitnami)
    assert ("plugins are unknown" in project.report()) == image.startswith("someone")


@pytest.mark.parametrize(
    ("image", "is_floating", "frame_min"),
    [
        ("rabbitmq", True, 8192),
        ("registry:5000/rabbitmq", True, 8192),
        ("rabbitmq:latest", True, 8192),
        ("rabbitmq:alpine", True, 8192),
        ("rabbitmq:management-alpine", True, 8192),
        ("rabbitmq:4", True, 8192),
        ("rabbitmq:4-management", True, 8192),
        ("rabbitmq:4-management@sha256:00", False, 8192),
        ("rabbitmq:4.3", False, 8192),
        ("rabbitmq:4.2", False, 8192),
        ("rabbitmq:4.1.0", False, 8192),
        ("rabbitmq:4.0.9", False, 4096),
        ("rabbitmq:4.0-management", False, 4096),
        ("rabbitmq:3", False, 4096),
        ("rabbitmq:3-management", False, 4096),
    ],
)
def test_the_tag_decides_on_warnings_and_the_frame_size(project, image, is_floating, frame_min):
    project.broker(image=image)
    config = collect(project.translate().given, {})
    assert config.floating_image == (image if is_floating else None)
    assert config.profile.frame_min == frame_min
    assert project.translate("--profile", "latest").given["floating_image"] is None


@pytest.mark.parametrize("image", ["rabbitmq", "someone/rabbitmq-stomp"])
def test_published_ports_enable_stomp_only_if_the_plugins_are_unknown(project, image):
    project.broker("ports: [5672, 61613, '1:15674']", image=image)
    keys = b"stomp.listeners.tcp.default = 61613\nweb_stomp.tcp.port = 15674\n"
    assert (keys in project.files().values()) == (image != "rabbitmq")


def test_an_unusual_image_is_recognized_by_its_port_or_named(project):
    project.broker("ports: [5672]", image="me/our-rabbit")
    assert "using the service mq" in project.report()
    project.broker(image="me/broker")
    assert "name one with --service" in project.error()
    assert project.translate("--service", "mq").container.is_complete
    assert "has no service 'm' (choose from mq)" in project.error("--service", "m")


def test_several_brokers_require_a_name_unless_profiles_decide(project):
    project.broker(rest="  b: {image: rabbitmq, profiles: [extra]}")
    assert "using the service mq" in project.report()
    assert project.error(COMPOSE_PROFILES="x,extra").endswith("--service: mq, b")
    assert "using the service b" in project.report("--service", "b")


def test_host_names_include_the_aliases(project):
    project.broker("hostname: h, container_name: c, networks: {a: , b: {aliases: [x, h]}}")
    assert project.translate().container.host_names == ["mq", "h", "c", "x"]


def test_images_before_3_9_load_definitions_and_secret_files(project):
    project.write({"d.json": "{}", "secret": "hunter2\n"})
    project.broker(
        "volumes: ['./d.json:/etc/rabbitmq/definitions.json', './secret:/s'], "
        "environment: [RABBITMQ_DEFAULT_PASS_FILE=/s]",
        image="rabbitmq:3.8-management",
    )
    assert b"load_definitions" in project.files()[DEFAULTS]
    assert project.variables() == {"RABBITMQ_DEFAULT_PASS": "hunter2"}


def test_bitnami_configuration_becomes_the_brokers(project):
    project.write({"a.conf": ""})
    project.broker("volumes: ['./a.conf:/bitnami/rabbitmq/conf/custom.conf']", "bitnami/rabbitmq")
    assert project.files()["/etc/rabbitmq/custom.conf"] == "a.conf"


@pytest.mark.parametrize(
    ("ports", "mappings"),
    [
        ("'5673:5672/tcp', '0.0.0.0:80:15672'", ["5673:5672", "80:15672"]),
        ("'[::1]:1:5672', '::1:2:1883'", ["[::1]:1:5672", "[::1]:2:1883"]),
        ("'1-2:5671-5672', '3-9:1883'", ["1:5671", "2:5672", "3:1883"]),
        ("5672, ':1883', '127.0.0.1::15672'", ["127.0.0.1:0:15672"]),
        ("{target: 5672, published: '1', host_ip: 127.0.0.1, mode: host}", ["127.0.0.1:1:5672"]),
        ("'4369:4369', '25672:25672', '5552:5552', '1:5672/udp'", None),
        ("'1:61613', '2:15674'", ["1:61613", "2:15674"]),
        ("'1:5672', '2:5672'", ["2:5672"]),
    ],
)
def test_ports_become_mappings_on_loopback(project, ports, mappings):
    project.broker(f"ports: [{ports}]")
    given = project.translate().given
    assert (given["map_port"], given["map_host"]) == (mappings, "localhost")


@pytest.mark.parametrize("port", ["x", "'70000:1'", "'1-2:1-3'", "1-60000", "{published: 1}"])
def test_an_invalid_port_is_rejected(project, port):
    project.broker(f"ports: [{port}]")
    assert "compose.yaml: services.mq.ports: " in project.error()


@pytest.mark.parametrize(
    ("words", "environment", "expected"),
    [
        ("--port 0", {}, {"map_port": None}),
        ("", {"MINIBROKER_PORT": "7"}, {"map_port": ["2:15672"]}),
        ("--config own.toml", {}, {"map_port": ["2:15672"], "profile": None}),
        ("--management none", {}, {"map_port": ["1:5672"]}),
        ("--host ::1", {}, {"map_port": ["1:5672", "2:15672"], "map_host": "::1"}),
        ("--map-port 3:5672", {}, {"map_port": ["2:15672", "3:5672"]}),
        ("", {"MINIBROKER_MAP_PORT": "3:5672,4:1"}, {"map_port": ["2:15672", "3:5672", "4:1"]}),
        ("--data d --profile 3.10", {}, {"data": "d", "profile": "3.10"}),
        ("", {"MINIBROKER_DATA": "d", "MINIBROKER_PROFILE": "3"}, {"data": None, "profile": None}),
        ("--test", {}, {"data": None}),
    ],
)
def test_explicit_options_win(project, words, environment, expected):
    project.write({"own.toml": "port = 7\nprofile = '3.10'"})
    project.broker("ports: ['0.0.0.0:1:5672', '2:15672'], volumes: ['v:/var/lib/rabbitmq']")
    given = project.translate(*words.split(), **environment).given
    assert {key: given[key] for key in expected} == expected


def test_volumes_configs_and_secrets_become_mounts(project, monkeypatch):
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(project.directory))
    project.write({"etc/rabbitmq.conf": "", "a": "", "logs/x": ""})
    project.broker(
        "volumes: ['./a:/b', './etc/:/etc/rabbitmq/:ro,z', {type: bind, source: a, target: /a}, "
        "'~/etc:/b', './missing:/m', 'named:/n', /anonymous, {type: tmpfs, target: /t}, "
        "'./logs:/var/log/rabbitmq'], configs: [c, {source: c, target: /d}], "
        "secrets: [e, {source: f, target: g}, x]",
        rest="configs: {c: {content: a=$E}}\n"
        "secrets: {e: {environment: E}, f: {file: a}, x: {external: true}}",
    )
    assert project.files(E="e") == {
        "/etc/rabbitmq": "etc", "/a": "a", "/b": "etc", "/c": b"a=e", "/d": b"a=e",
        "/run/secrets/e": b"e", "/run/secrets/g": "a",
    }  # fmt: skip
    assert "no file or directory missing" in project.report(E="e")
    assert not Path("missing").exists()
    assert "/etc/rabbitmq" not in project.files("--config", "other", E="e")


@pytest.mark.parametrize(
    "settings",
    [
        "volumes: ['v:/var/lib/rabbitmq/']",
        "volumes: ['./data:/var/lib/rabbitmq/mnesia/rabbit@mq']",
        "volumes: ['./data:/bitnami']",
        "volumes: ['./data:/d'], environment: [RABBITMQ_MNESIA_BASE=/d/m]",
    ],
)
def test_a_data_volume_becomes_a_stable_directory_elsewhere(project, settings):
    project.write({"data/x": ""})
    project.broker(settings)
    given = project.translate().given
    assert Path(given["data"]).parent == project.directory / "share/minibroker/compose"
    assert given["data"] == project.translate("--compose", "compose.yaml").given["data"]
    assert given["data"] != project.translate(COMPOSE_PROJECT_NAME="other").given["data"]
    assert given["data"] in project.report()
    assert project.files().keys() == {PLUGINS, DEFAULTS}


@pytest.mark.parametrize(
    ("words", "is_stored"),
    [("serve", True), ("serve --test", False), ("run", False), ("up", True), ("up --test", True)],
)
def test_the_command_decides_whether_a_data_volume_is_stored(project, words, is_stored):
    project.broker("volumes: ['v:/var/lib/rabbitmq']")
    given = vars(make_parser().parse_args([*words.split(), "--compose"]))
    assert (compose.translate(given, {}).given["data"] is not None) is is_stored


def test_an_anonymous_data_volume_is_not_stored(project):
    project.broker("volumes: [/var/lib/rabbitmq]")
    assert project.translate().given["data"] is None


@pytest.mark.parametrize("options", ["--host *", "--management *:15672", "--mqtt *:1883"])
def test_an_exposed_broker_does_not_admit_guest_from_anywhere(project, options):
    project.broker()
    assert b"loopback_users" not in project.files(*options.split())[DEFAULTS]
