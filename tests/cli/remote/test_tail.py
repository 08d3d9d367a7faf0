"""`minibroker tail`."""

import json
import re
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from minibroker import Broker, Properties
from minibroker.cli import make_parser
from minibroker.cli.remote import tail
from minibroker.cli.remote.completion import candidates
from minibroker.management import serve
from minibroker.server.port_reservations import reserving_automatic_ports

from .conftest import Command

INTERRUPTIBLE = """
import signal, sys
from minibroker.__main__ import main
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
sys.exit(main())
"""


@pytest.fixture
def broker():
    with Broker(history=10) as broker:
        yield broker


@pytest.fixture
def channel(broker):
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("jobs")
        yield channel


@pytest.fixture
def between_polls(monkeypatch):
    """Replace each pause between polls with one action, and press Ctrl-C after the last."""

    def install(*actions):
        waiting = list(actions)

        def pause(seconds):
            if not seconds:
                return
            if not waiting:
                raise KeyboardInterrupt
            waiting.pop(0)()

        monkeypatch.setattr(tail, "_pause", pause)

    return install


def without_time(lines):
    assert all(re.match(r"\d\d:\d\d:\d\d\.\d{3}  ", line) for line in lines)
    return [" ".join(line.split()[1:]) for line in lines]


def test_no_follow_prints_the_history_oldest_first(cli, channel, monkeypatch):
    monkeypatch.setattr(tail, "PAGE_SIZE", 2)
    channel.bind_queue("jobs", "amq.topic", "order.*")
    channel.publish("", "jobs", b"first")
    channel.nack(channel.get("jobs").entry.tag)
    channel.get("jobs", no_ack=True)
    channel.publish("amq.topic", "order.new", b"second")
    channel.publish("amq.topic", "orders.new", b"third")
    assert without_time(cli("tail", "--no-follow")) == [
        "#1 acked -> jobs (requeued) first",
        "#2 ready amq.topic order.new -> jobs second",
        "#3 unroutable amq.topic orders.new -> no queue third",
    ]


@pytest.mark.integration
@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("options", "found"),
    [
        (["--queue", "jobs"], ["one", "two"]),
        (["--exchange", "amq.topic"], ["three"]),
        (["--exchange", ""], ["one", "two"]),
        (["--search", "TWO"], ["two"]),
        (["--outcome", "unroutable"], ["three"]),
        (["--count", "2"], ["two", "three"]),
        (["--count", "0"], []),
        (["--vhost", "/"], ["one", "two", "three"]),
    ],
)
def test_options_select_the_json_lines(cli, channel, options, found):
    for exchange, body in (("", b"one"), ("", b"two"), ("amq.topic", b"three")):
        channel.publish(exchange, "jobs", body)
    lines = cli("tail", "--no-follow", "--json", *options)
    assert [json.loads(line)["preview"] for line in lines] == found


@pytest.mark.integration
def test_a_task_is_shown_with_its_arguments_and_retries(cli, channel):
    headers = {"lang": "py", "task": "shop.charge", "id": "1", "retries": 2}
    properties = Properties(content_type="application/json", headers=headers)
    channel.publish("", "jobs", b'[[42], {"currency": "EUR"}, {}]', properties)
    [line] = cli("tail", "--no-follow")
    assert line.endswith('shop.charge [42] {"currency": "EUR"} retries=2')


@pytest.mark.integration
def test_names_and_bodies_cannot_control_the_terminal(cli, channel):
    channel.publish("", "a\x1b[2J\nb", b"\x1b]0;title\x07")
    [line] = cli("tail", "--no-follow")
    assert line.isprintable()


@pytest.mark.integration
def test_a_message_is_printed_again_only_when_its_outcome_changes(cli, channel, between_polls):
    channel.publish("", "jobs", b"x")
    between_polls(
        lambda: channel.nack(channel.get("jobs").entry.tag),
        lambda: channel.nack(channel.get("jobs").entry.tag),
        lambda: channel.get("jobs", no_ack=True),
    )
    assert [line.split()[2] for line in cli("tail")] == ["ready", "requeued", "acked"]
    assert not cli.errors


@pytest.mark.integration
def test_a_queue_filter_follows_only_the_outcome_in_that_queue(cli, channel, between_polls):
    to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    channel.declare_queue("dead")
    channel.declare_queue("audit", arguments=to_dead)
    for queue in ("jobs", "audit"):
        channel.bind_queue(queue, "amq.fanout", "")
    channel.publish("amq.fanout", "", b"x")
    between_polls(
        lambda: channel.get("jobs", no_ack=True),
        lambda: channel.reject(channel.get("audit").entry.tag, requeue=False),
    )
    assert [line.split()[2] for line in cli("tail", "--queue", "jobs")] == ["ready", "acked"]


@pytest.mark.integration
def test_a_burst_is_printed_in_pages_and_an_overflow_is_reported(
    cli, channel, between_polls, monkeypatch
):
    monkeypatch.setattr(tail, "PAGE_SIZE", 3)
    between_polls(lambda: [channel.publish("", "jobs", b"%d" % n) for n in range(15)])
    assert [int(line.split()[-1]) for line in cli("tail")] == list(range(5, 15))
    assert cli.errors.count("skipped some messages") == 1


@pytest.mark.integration
def test_tail_continues_after_a_restart(broker, capsys, between_polls):
    def publish(to, body):
        with to.connect() as connection:
            connection.channel().publish("", "jobs", body)

    publish(broker, b"before")
    with reserving_automatic_ports(), Broker(history=10) as second:
        server = serve(broker, "127.0.0.1", 0)
        port = int(server.url.rpartition(":")[2])
        publish(second, b"after")
        between_polls(server.close, lambda: None, lambda: serve(second, "127.0.0.1", port))
        command = Command(server.url, capsys)
        assert [line.split()[-1] for line in command("tail")] == ["before", "after"]
    assert command.errors.count("retrying") == 1
    assert "has restarted" in command.errors


@pytest.mark.integration
def test_a_history_that_is_off_is_an_error(capsys):
    with Broker() as plain:
        command = Command(serve(plain, "127.0.0.1", 0).url, capsys)
        command("tail", status=1)
    assert "is off; turn it on with `minibroker serve --history" in command.errors


@pytest.mark.parametrize("command", ["rabbitmq"], indirect=True)
def test_rabbitmq_has_no_history(command):
    command("tail", status=1)
    assert "has no message history, because it is RabbitMQ" in command.errors


@pytest.mark.integration
def test_an_unknown_virtual_host_is_an_error(cli):
    cli("tail", "--vhost", "missing", status=1)
    assert "there is no virtual host 'missing'" in cli.errors


@pytest.mark.integration
@pytest.mark.usefixtures("channel")
def test_queues_and_outcomes_are_completed(cli):
    assert candidates(make_parser(), ["tail", "--url", cli.url, "--queue", "j"]) == ["jobs"]
    assert candidates(make_parser(), ["tail", "--outcome", "un"]) == ["unacked", "unroutable"]


@contextmanager
def tail_process(url):
    command = [sys.executable, "-c", INTERRUPTIBLE, "tail", "--url", url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            assert b"ready" in process.stdout.readline()
            yield process
        finally:
            process.kill()


@pytest.mark.integration
def test_ctrl_c_ends_the_command_silently(cli, channel):
    channel.publish("", "jobs", b"x")
    with tail_process(cli.url) as process:
        process.send_signal(signal.SIGINT)
        assert (process.wait(60), process.stderr.read()) == (0, b"")


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, the next write notices")
def test_a_closed_pipe_ends_the_command_without_waiting_for_a_message(cli, channel):
    channel.publish("", "jobs", b"x")
    with tail_process(cli.url) as process:
        process.stdout.close()
        assert (process.wait(60), process.stderr.read()) == (1, b"")


def test_ctrl_c_while_a_response_is_created_prints_nothing(cli, monkeypatch):
    def interrupted(self, *_, **__):
        raise KeyboardInterrupt  # before the attributes that its finalizer reads are set

    printed = []
    monkeypatch.setattr("http.client.HTTPResponse.__init__", interrupted)
    monkeypatch.setattr(sys, "unraisablehook", printed.append)
    assert (cli("tail"), cli.errors, printed) == ([], "", [])
