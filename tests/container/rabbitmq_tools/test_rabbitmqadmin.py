"""The `rabbitmqadmin` stand-in. `tests/interop` compares version 1 with the original."""

from __future__ import annotations

import ast
import io
import shlex
import subprocess
import sys
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest

from minibroker.container.rabbitmqadmin.version2 import LISTS
from minibroker.management.routes.cli_download import rabbitmqadmin_script

from ...management import conftest as management
from ...support.waiting import TIMEOUT
from .conftest import run_admin

api, broker, clock = management.api, management.broker, management.clock
hosted, url = management.hosted, management.url


@pytest.fixture(autouse=True)
def _environment(no_variables, url, monkeypatch, tmp_path):
    monkeypatch.setenv("RABBITMQ_MANAGEMENT_URL", url)
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def run(line):
    return run_admin(*shlex.split(line))


def ok(*lines):
    results = list(map(run, lines))
    assert [(each.status, each.err) for each in results] == [(0, "")] * len(lines)
    return results[-1].out


@pytest.mark.integration
@pytest.mark.parametrize(
    "script",
    [
        """declare exchange name=e/1 type=topic
        declare -V / queue name='a b' queue_type=quorum --user guest
        declare binding source=e/1 destination='a b' routing_key=k.#
        publish exchange=e/1 routing_key=k.1 payload=x=é""",
        """declare exchange --name e/1 --type topic --durable true
        declare queue --name='a b' --type=quorum --vhost /
        declare binding --source e/1 --destination-type queue --destination 'a b' --routing-key k.#
        publish message --exchange e/1 --routing-key k.1 --payload x=é""",
        """exchanges declare --name e/1 --type topic --non-interactive
        -V / queues declare --name 'a b' --arguments '{"x-queue-type": "quorum"}'
        bindings declare --source e/1 --destination-type queue --destination 'a b' -k k.#
        -p guest publish message -e e/1 -k k.1 -m x=é -p {}""",
    ],
    ids=["version 1", "version 2", "version 2 groups"],
)
def test_each_syntax_creates_the_same_topology(script):
    ok(*script.splitlines())
    assert ok("-q -f tsv list queues name type durable") == "a b\tquorum\tTrue\n"
    assert "| x=é " in ok("get queue='a b'")
    assert "│ x=é " in ok("get messages --queue 'a b'")
    assert ok("get queue='a b'") == "No items\n"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("noun", "identity", "details"),
    [
        ("vhost", "--name v", "--description text --tracing"),
        ("stream", "--name s", "--expiration 1D --max-length-bytes 1000000"),
        ("policy", "--name p", """--pattern . --applies-to queues --definition '{"expires":9}'"""),
        ("vhost_limit", "--name max-queues", "--value 5"),
        ("user_limit", "--user guest --name max-channels", "--value 5"),
        ("binding", "--source amq.topic --destination-type exchange --destination amq.match", ""),
    ],
)
def test_version_2_declares_and_deletes_silently(noun, identity, details):
    before = ok("definitions export")
    assert ok(f"declare {noun} {identity} {details}") == ""
    assert ok("definitions export") != before
    assert ok(f"delete {noun} {identity}", f"delete {noun} {identity} --idempotently") == ""
    assert ok("definitions export") == before


def test_the_options_of_a_command_do_not_change_the_login():
    ok(
        "-p guest users declare --name app --password -secret --tags management",
        "permissions declare --username app --configure .* --read .* --write .*",
        "declare queue name=q --username app --password -secret",
    )


@pytest.mark.integration
def test_lists_have_no_borders_or_header_in_scripts():
    ok(*(f"{name} list" for name in LISTS), "declare queue name=q")
    assert ok("--non-interactive list queues").split()[:4] == ["q", "/", "classic", "true"]
    assert "RabbitMQ version" in ok("show overview --non-interactive")


def test_a_binary_payload_is_unchanged(monkeypatch, tmp_path):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xff\r\n")))
    ok("declare queue name=q", "publish routing_key=q", "get queue=q payload_file=body")
    assert (tmp_path / "body").read_bytes() == b"\xff\r\n"


@pytest.mark.parametrize("mistake", ["-f xml", "-d deep", "payload_file=missing/body"])
def test_an_invalid_get_removes_no_message(mistake):
    ok("declare queue name=q", "publish routing_key=q payload=kept")
    assert run(f"get queue=q ackmode=ack_requeue_false {mistake}").status == 1
    assert "kept" in ok("get queue=q")


@pytest.mark.integration
@pytest.mark.parametrize(
    "commands",
    [
        ("export f", "import f"),
        ("export definitions --file f", "definitions import --file f"),
        ("definitions export_from_vhost --file f", "definitions import_into_vhost --file f"),
    ],
)
def test_exported_definitions_can_be_imported(commands):
    ok("declare queue name=q", commands[0], "delete queue name=q", commands[1])
    assert ok("list queues -f bash") == "q\n"


@pytest.mark.integration
@pytest.mark.parametrize("text", ["vhost = a%%\nssl = False", 'vhost = "a%" # TOML\ntls = false'])
def test_options_override_variables_which_override_the_file(api, url, tmp_path, monkeypatch, text):
    ok("declare vhost name=a%", "declare vhost name=b")
    (tmp_path / ".rabbitmqadmin.conf").write_text(f"[own]\nport = {urlsplit(url).port}\n{text}\n")
    ok("-N own declare queue name=file")
    monkeypatch.setenv("RABBITMQADMIN_TARGET_VHOST", "b")
    ok("-N own declare queue name=variable", "-N own -V / declare queue name=option")
    found = {each["name"]: each["vhost"] for each in api.get("/queues")}
    assert found == {"file": "a%", "variable": "b", "option": "/"}


@pytest.mark.parametrize(
    ("line", "status", "named"),
    [
        ("", 1, "Action"),
        ("-p wrong list queues", 1, "Access refused: /api/queues"),
        ("-c missing list queues", 1, "missing"),
        ("-N missing list queues", 1, "missing"),
        ("-P 70000 list queues", 1, "70000"),
        ("--path-prefix /other list queues", 1, "Not found: /other/api/queues"),
        ("delete queue name=", 1, "empty"),
        ("declare queue name=q arguments=5", 1, "JSON object"),
        ("declare user name=a tags=", 1, "password"),
        ("import missing", 1, "missing"),
        ("rebalance queues --all", 1, "'rebalance queues' is not supported"),
        ("queues declare", 2, "name"),
        ("queues declare --name q --colour red", 2, "--colour"),
        ("queues list -f tsv", 2, "--format"),
        ("queues delete --name missing", 65, "Not found"),
        ("health_check protocol_listener --protocol stomp", 69, "listener"),
    ],
)
def test_a_failure_names_its_cause(line, status, named):
    result = run(line)
    assert (result.status, result.out) == (status, "")
    assert named in result.err


@pytest.mark.parametrize("line", ["help subcommands", "-h", "queues declare --help"])
def test_the_help_lists_both_versions(line):
    assert "declare queue name=... [" in ok(line)
    assert "declare queue --name [" in ok(line)


@pytest.mark.parametrize(
    ("line", "listing"),
    [
        ("declare parameter component=shovel name=s value={}", "list parameters name"),
        ("shovels declare_amqp091 --name s --source-uri a --destination-uri b", "parameters list"),
        ("federation declare_upstream --name u --uri a", "federation list_all_upstreams"),
        (
            """declare policy name=p pattern=. 'definition={"federation-upstream":"u"}'""",
            "list policies",
        ),
    ],
)
def test_forwarding_settings_succeed_with_a_warning(line, listing):
    results = [run(line), run(listing)]
    ok("export f")
    for status, out, err in [*results, run("import f")]:
        assert (status, err.count("use a bridge")) == (0, 1)
        assert "bridge" not in out


@pytest.mark.integration
def test_the_download_runs_without_minibroker(api, url, tmp_path):
    opener = build_opener(ProxyHandler({}))
    for path, link in (("/cli", b'"./cli/rabbitmqadmin"'), ("/cli/", b'"../cli/rabbitmqadmin"')):
        with opener.open(url + path) as page:
            assert link in page.read()
    with opener.open(f"{url}/cli/rabbitmqadmin") as script:
        (tmp_path / "rabbitmqadmin").write_bytes(script.read())
    command = [sys.executable, "-I", "-S", "rabbitmqadmin", "declare", "queue", "name=q"]
    assert subprocess.check_output(command, text=True, timeout=TIMEOUT) == "queue declared\n"
    assert api("GET", "/queues/%2F/q").status == 200


@pytest.mark.integration
def test_the_download_has_the_syntax_of_python_3_6():
    script = {"__name__": "imported"}
    exec(rabbitmqadmin_script(), script)
    for source in script["SOURCES"].values():
        ast.parse(source, feature_version=(3, 6))
