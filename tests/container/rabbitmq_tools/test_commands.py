"""The commands that manage a running node. `tests/interop` compares their output with RabbitMQ."""

from __future__ import annotations

import io
import json
import struct
from contextlib import ExitStack

import pika
import pytest

from minibroker.container.rabbitmq_tools.commands import COMMANDS
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ...support.raw_client import RawClient, close_code
from ...support.servers.serve import ServeProcess
from ...support.waiting import wait_until
from .conftest import Tools

PUBLISH = (
    method_frame(1, spec.BasicPublish(routing_key="q"))
    + struct.pack(">BHIHHQHB", 2, 1, 14, 60, 0, 2000, 0, 0xCE)
    + struct.pack(">BHI2000xB", 3, 1, 2000, 0xCE)
)
"""The frames of a message with a body of 2,000 bytes."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with ExitStack() as stack:
        tools = Tools(tmp_path_factory.mktemp("ctl"), stack)
        yield tools, tools.serve(RABBITMQ_NODENAME="")


@pytest.fixture
def node(shared):
    """Yield the module's broker, and reset it after the test."""
    yield shared
    shared[0].ok("stop_app", "reset", "start_app")


def can_log_in(served: ServeProcess, **login: str) -> bool:
    with RawClient.login(served.port, **login) as client:
        return isinstance(client.handshake_reply, spec.ConnectionOpenOk)


@pytest.mark.integration
def test_a_typical_setup_script_gives_a_working_login(node):
    tools, served = node
    tools.ok("add_vhost shop", "add_user app secret", "set_permissions -p shop app '.*' '.*' '.*'")
    assert can_log_in(served, user="app", password="secret", vhost="shop")
    assert not can_log_in(served, user="app", password="secret")
    assert can_log_in(served)


@pytest.mark.integration
def test_guest_gets_no_access_to_a_new_vhost(node):
    tools, served = node
    tools.ok("add_vhost shop")
    assert not can_log_in(served, vhost="shop")


@pytest.mark.integration
def test_the_tools_work_after_the_only_user_is_deleted(node):
    tools, served = node
    tools.ok("delete_user guest")
    assert not can_log_in(served)
    tools.ok("stop_app", "start_app")
    assert not can_log_in(served)
    assert tools.rows("list_users") == []
    tools.ok("add_user app secret", "authenticate_user app secret")


@pytest.mark.integration
@pytest.mark.parametrize("user", ["guest", "app"])
def test_changing_one_field_of_a_user_keeps_the_others(node, user):
    tools, _ = node
    if user != "guest":
        tools.ok(f"add_user {user} guest")
    tools.ok(f"set_user_tags {user} b a", f"""set_user_limits {user} '{{"max-channels": 3}}'""")
    tools.ok(f"authenticate_user {user} guest", f"change_password {user} other")
    assert f"{user}\t[b, a]" in tools.rows("list_users")
    assert tools.rows(f"list_user_limits --user {user}") == ['{"max-channels":3}']
    assert tools.run(f"authenticate_user {user} guest").status == 65
    tools.ok(f"authenticate_user {user} other", f"clear_password {user}")
    assert tools.run(f"authenticate_user {user} other").status == 65
    tools.ok(f"clear_user_limits {user} all")
    assert tools.rows(f"list_user_limits --user {user}") == ["{}"]


@pytest.mark.integration
def test_a_password_comes_from_standard_input_or_follows_two_dashes(node, monkeypatch):
    tools, _ = node
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("\ufeff-sécret\r\n".encode())))
    tools.ok("add_user app", "authenticate_user app -- -sécret")
    assert tools.run("add_user other").status == 65


@pytest.mark.parametrize(
    "line", ["add_user a -zecret", "add_user a --zecret", "add_user a b zecret"]
)
def test_a_usage_error_shows_no_password(tools, line):
    status, out, err = tools.run(line)
    assert status == 64
    assert "z" not in out + err


@pytest.mark.integration
@pytest.mark.parametrize("name", ["a/b", "a b", "é%2F#?", "..", "."])
def test_names_may_contain_any_character(node, name):
    tools, _ = node
    tools.ok(
        f"add_vhost '{name}'", f"add_user '{name}' x", f"set_permissions_globally '{name}' a b c"
    )
    assert tools.rows(f"list_permissions -p '{name}'") == [f"{name}\ta\tb\tc"]


@pytest.mark.parametrize(
    "line",
    [
        "-q -p / list_vhosts name",
        "list_vhosts -q name --vhost=/",
        "--quiet list_vhosts name -n rabbit@localhost -t 5",
        "list_vhosts --node rabbit name, --timeout infinity -q",
    ],
)
def test_options_may_appear_in_any_position(shared, line):
    assert shared[0].ok(line) == "name\n/\n"


@pytest.mark.parametrize(
    ("line", "status", "named"),
    [
        ("join_cluster rabbit@other", 64, "join_cluster"),
        ("diagnostics observer", 64, "observer"),
        ("plugins directories", 64, "directories"),
        ("list_user", 64, "did you mean 'list_users'"),
        ("", 64, "list_queues"),
        ("list_queues --offline", 64, "--offline"),
        ("list_queues name reductions", 64, "reductions"),
        ("list_queues --formatter erlang", 64, "erlang"),
        ("list_queues -p", 64, "--vhost"),
        ("list_queues -t soon", 64, "soon"),
        ("add_vhost", 64, "<vhost>"),
        ("add_vhost ''", 64, "empty"),
        ("set_policy p . '{' ", 69, "JSON"),
        (f"set_policy p . {'[' * 100_000}", 69, "JSON"),
        ("set_policy p . '{}' --priority high", 64, "high"),
        ("set_parameter unknown s '{}'", 69, "unknown"),
        ("set_vm_memory_high_watermark nan", 65, "nan"),
        ("set_log_level loud", 69, "loud"),
        ("set_vhost_tags nope a", 65, "nope"),
        ("await_online_nodes 2", 70, "clustering"),
        ("eval 'rabbit:stop().'", 64, "Erlang"),
        ("import_definitions /no/such/file", 65, "file"),
        ("import_definitions --format erlang", 64, "erlang"),
        ("close_connection '<a>' why", 69, "<a>"),
        ("enable_feature_flag nope", 64, "nope"),
        ("diagnostics check_port_listener x", 65, "x"),
        ("diagnostics check_protocol_listener stomp", 69, "stomp"),
        ("plugins list '('", 64, "("),
        ("-n rabbit@elsewhere ping", 69, "rabbit@elsewhere"),
        ("-n ../other status", 69, "../other"),
        ("-n other await_startup -t 0", 69, "other"),
        ("-n other wait --pid 1 -t 0", 75, "other"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_failure_names_its_cause(shared, line, status, named):
    result = shared[0].run(line)
    assert result.status == status
    assert named in result.err


def test_help_lists_every_command(tools):
    text = tools.ok("help")
    assert all(f"  {name}" in text for name in COMMANDS["rabbitmqctl"])


def test_every_column_has_a_value_in_some_row(node):
    tools, served = node
    with RawClient.login(served.port) as client:
        client.call(
            spec.QueueDeclare(queue="q", durable=True, arguments={"x-queue-type": "quorum"})
        )
        client.call(spec.BasicConsume(queue="q", consumer_tag="t"))
        for kind in ("queues", "exchanges", "bindings", "connections", "channels", "consumers"):
            columns = tools.run(f"list_{kind} nope").err.rpartition(" has ")[2].strip()
            row, *_ = json.loads(tools.ok(f"list_{kind} {columns} --formatter json"))
            empty = {name for name, value in row.items() if value == ""}
            optional = ("ssl_", "peer_cert", "policy", "operator_", "exclusive_", "head_")
            assert {name for name in empty if not name.startswith(optional)} <= {
                "name", "source_name",
            }  # fmt: skip
        assert tools.ok("list_queues name consumers --formatter csv") == (
            '"name","consumers"\n"q","1"\n'
        )


@pytest.mark.parametrize(
    "line",
    [
        "close_all_connections why",
        "close_all_connections -p other --global why",
        "close_all_user_connections guest why",
        "close_connection {pid} why",
    ],
)
def test_connections_are_closed_with_the_reason(shared, line):
    tools, served = shared
    with RawClient.login(served.port) as client:
        assert tools.rows("close_all_connections -p other why") == ["Closed 0 connections"]
        tools.ok(line.format(pid=tools.rows("list_connections pid")[-1]))
        close = client.read_method()
        assert close_code(close) == 320
        assert close.reply_text.endswith("why")


@pytest.mark.integration
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_exported_definitions_can_be_imported(node, tmp_path, encoding):
    tools, _ = node
    file = tmp_path / "definitions.json"
    tools.ok("add_vhost é", "add_user app secret", f"export_definitions '{file}'")
    file.write_text(file.read_text("utf-8"), encoding)
    tools.ok("stop_app", "reset", "start_app", f"import_definitions '{file}'")
    tools.ok("authenticate_user app secret", "list_policies -p é")


@pytest.mark.integration
def test_status_reports_the_process_and_its_listeners(shared):
    tools, served = shared
    status = json.loads(tools.ok("status --formatter json"))
    assert status["pid"] == served.pid
    assert served.port in [each["port"] for each in status["listeners"]]
    assert f"port: {served.port}, protocol: amqp" in tools.ok("status")
    (name,) = json.loads(tools.ok("cluster_status --formatter json"))["running_nodes"]
    assert f"Running Nodes\n\n{name}\n" in tools.ok("diagnostics cluster_status")
    assert str(served.port) in tools.ok("diagnostics check_port_connectivity")


@pytest.mark.integration
def test_the_alarm_check_fails_while_publishers_are_blocked(tools):
    served = tools.serve("--memory-limit", "1kB")
    tools.ok("diagnostics check_local_alarms")
    with RawClient.login(served.port) as client:
        client.call(spec.QueueDeclare(queue="q", durable=True))
        client.send(PUBLISH)
        check = "diagnostics check_local_alarms"
        wait_until(lambda: tools.run(check).status, "the broker to read the message")
        result = tools.run(check)
    assert result.status == 69
    assert "Memory alarm" in result.err
    tools.ok("set_vm_memory_high_watermark 0.9", check)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("command", "strict", "lenient", "resource"),
    [
        ("set_vm_memory_high_watermark", "0", "0.6", "memory"),
        ("set_vm_memory_high_watermark absolute", "1MB", "1GiB", "memory"),
        ("set_disk_free_limit", "mem_relative 1000000", "1kB", "disk"),
    ],
)
def test_a_watermark_blocks_publishers_until_it_is_relaxed(
    node, command, strict, lenient, resource
):
    tools, served = node
    events = []
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", served.port)) as connection:
        connection.add_on_connection_blocked_callback(lambda _, it: events.append(it.method.reason))
        channel = connection.channel()
        tools.ok(f"{command} {strict}")
        try:
            channel.queue_declare("q", durable=True)
            channel.basic_publish("", "q", b"body")
            wait_until(lambda: connection.process_data_events() or events, "connection.blocked")
            assert (events, tools.rows("list_queues")) == ([f"low on {resource}"], ["q\t0"])
        finally:
            tools.ok(f"{command} {lenient}")
        assert channel.basic_get("q")[2] == b"body"


@pytest.mark.integration
def test_the_disk_watermark_replaces_the_limit_of_a_data_directory(tools, tmp_path):
    tools.serve("--data", str(tmp_path / "data"), "--disk-free-limit", "1000000TB")
    assert "disk space alarm" in tools.ok("diagnostics alarms")
    tools.ok("set_disk_free_limit 1k", "diagnostics check_alarms")
    assert json.loads(tools.ok("status --formatter json"))["disk_free_limit"] == 1024


@pytest.mark.integration
def test_eval_performs_the_docker_health_check(node):
    tools, _ = node
    check = """eval 'true = rabbit:is_booted(node()), [] = rabbit:alarms(),
        [] /= rabbit_networking:active_listeners(), rabbitmq_node_is_healthy.'"""
    tools.ok(check, "set_vm_memory_high_watermark 0")
    assert tools.run(check).status == 70
    tools.ok("stop_app", "start_app", check)


def test_a_user_can_be_added_with_a_hashed_password(node):
    tools, _ = node
    (hashed,) = tools.rows("hash_password secret")
    tools.ok(f"add_user app {hashed} --pre-hashed-password", "authenticate_user app secret")


@pytest.mark.integration
def test_forwarding_settings_succeed_with_a_warning(node, tmp_path, monkeypatch):
    tools, _ = node
    monkeypatch.chdir(tmp_path)
    for line in (
        "set_parameter shovel s {}",
        "set_parameter federation-upstream u {}",
        """set_policy p . '{"federation-upstream": "u"}'""",
        "list_parameters",
        "list_policies",
        "shovel_status",
        "federation_status",
        "import_definitions exported",
    ):
        tools.ok("export_definitions exported")
        status, out, err = tools.run(line)
        assert (status, "use a bridge" in err, "running" in out) == (0, True, False), line


@pytest.mark.integration
def test_the_tools_find_the_http_port_and_container_paths(tools, tmp_path, monkeypatch):
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    (tmp_path / "rabbitmq.conf").write_text("heartbeat = 30\n")
    for name in "ab":
        (tmp_path / f"{name}.json").write_text(json.dumps({"vhosts": [{"name": name}]}))
    tools.serve("--config", str(tmp_path), "--management", "0")
    tools.ok("import_definitions /etc/rabbitmq/a.json", "admin import /etc/rabbitmq/b.json")
    assert tools.ok("admin -H localhost list vhosts -f bash") == "/ a b\n"
    tools.ok("stop_app")
    assert "start_app" in tools.run("admin list vhosts").err


def test_changing_one_field_of_a_vhost_keeps_the_others(node):
    tools, _ = node
    tools.ok("add_vhost v --description text", "trace_on -p v", "set_vhost_tags v a")
    tools.ok("update_vhost_metadata v --default-queue-type quorum")
    rows = tools.rows("list_vhosts description tracing tags default_queue_type")
    assert rows[1] == "text\ttrue\t[a]\tquorum"
