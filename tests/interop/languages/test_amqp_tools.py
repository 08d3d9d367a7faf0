"""The commands of Debian's amqp-tools, which are written in C with rabbitmq-c."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ...support.installed import require_command, require_module
from ...support.servers.base import AmqpServer
from ...support.servers.process import ServerProcess
from ...support.waiting import TIMEOUT, wait_until

Name = Callable[[str], str]
Tool = Callable[..., "subprocess.CompletedProcess[bytes]"]

LONG = bytes(range(251)) * 5180
"""1.3 MB: nine full frames and a partial one."""


def command(name: str, url: str, *arguments: str) -> list[str]:
    return [require_command(f"amqp-{name}"), f"--url={url}", *arguments]


@pytest.fixture
def tool(amqp_server: AmqpServer) -> Tool:
    """Return a function that runs a tool, as in `tool("get", "-q", "q")`, and may fail."""

    def run(
        name: str, *arguments: str, body: bytes = b"", password: str = "guest"
    ) -> subprocess.CompletedProcess[bytes]:
        url = amqp_server.url.replace(":guest@", f":{password}@")
        return subprocess.run(
            command(name, url, *arguments),
            input=body,
            capture_output=True,
            timeout=TIMEOUT,
            check=False,
        )

    return run


@pytest.fixture
def queue(tool: Tool, name: Name) -> Iterator[str]:
    """Declare a queue and delete it after the test."""
    queue = name("q")
    declared = tool("declare-queue", "-q", queue)
    assert (declared.returncode, declared.stdout.decode()) == (0, f"{queue}\n")
    yield queue
    tool("delete-queue", "-q", queue)


def get_body(tool: Tool, queue: str) -> bytes:
    answer = tool("get", "-q", queue)
    assert answer.returncode == 0, answer.stderr
    return bytes(answer.stdout)


def get_properties(server: AmqpServer, queue: str) -> Any:
    """Get the next message's properties with pika, because amqp-get does not print them."""
    pika = require_module("pika")
    with pika.BlockingConnection(pika.URLParameters(server.url)) as connection:
        _, properties, _ = connection.channel().basic_get(queue, auto_ack=True)
    return properties


def test_a_queue_without_a_name_is_given_one_by_the_server(tool: Tool) -> None:
    declared = tool("declare-queue", "-q", "")
    assert declared.returncode == 0, declared.stderr
    queue = declared.stdout.decode().strip()
    assert queue.startswith("amq.gen-")
    deleted = tool("delete-queue", "-q", queue)
    assert (deleted.returncode, deleted.stdout) == (0, b"0\n")


def test_body_can_be_published_from_an_argument_or_standard_input(tool: Tool, queue: str) -> None:
    assert tool("publish", "-r", queue, "-b", "argument").returncode == 0
    assert tool("publish", "-r", queue, body=b"input").returncode == 0
    assert get_body(tool, queue) == b"argument"
    assert get_body(tool, queue) == b"input"


def test_each_line_may_be_a_message(tool: Tool, queue: str) -> None:
    assert tool("publish", "-r", queue, "-l", body=b"one\ntwo\n").returncode == 0
    assert [get_body(tool, queue).strip(), get_body(tool, queue).strip()] == [b"one", b"two"]


def test_properties_are_carried(tool: Tool, amqp_server: AmqpServer, queue: str) -> None:
    options = ["-p", "-C", "text/plain", "-E", "utf-8", "-t", "back", "-H", "kind: order"]
    assert tool("publish", "-r", queue, *options, "-b", "m").returncode == 0
    properties = get_properties(amqp_server, queue)
    assert properties.delivery_mode == 2
    assert properties.content_type == "text/plain"
    assert properties.content_encoding == "utf-8"
    assert properties.reply_to == "back"
    assert properties.headers == {"kind": "order"}


def test_message_is_not_persistent_by_default(
    tool: Tool, amqp_server: AmqpServer, queue: str
) -> None:
    assert tool("publish", "-r", queue, "-b", "m").returncode == 0
    properties = get_properties(amqp_server, queue)
    assert (properties.delivery_mode, properties.content_type) == (1, None)


def test_getting_from_an_empty_queue_exits_with_2(tool: Tool, queue: str) -> None:
    answer = tool("get", "-q", queue)
    assert (answer.returncode, answer.stdout) == (2, b"")


def test_a_body_of_many_frames_is_carried(tool: Tool, queue: str) -> None:
    assert tool("publish", "-r", queue, body=LONG).returncode == 0
    assert get_body(tool, queue) == LONG


def test_command_runs_for_each_message_up_to_the_count(tool: Tool, queue: str) -> None:
    for body in ("one", "two", "three"):
        tool("publish", "-r", queue, "-b", body)
    consumed = tool("consume", "-q", queue, "-c", "2", "-p", "1", "sed", "s/$/;/")
    assert consumed.returncode == 0, consumed.stderr
    assert consumed.stdout.replace(b"\n", b"") == b"one;two;"
    assert get_body(tool, queue) == b"three"


def test_a_message_whose_command_fails_is_kept(tool: Tool, queue: str) -> None:
    tool("publish", "-r", queue, "-b", "kept")
    # A command that exits without reading the message could kill the tool with SIGPIPE.
    assert tool("consume", "-q", queue, "-c", "1", "grep", "absent").returncode == 0
    assert get_body(tool, queue) == b"kept"


def test_consumer_receives_messages_routed_by_an_exchange(
    tool: Tool, amqp_server: AmqpServer, name: Name, tmp_path: Path
) -> None:
    key = name("key")
    options = ["-e", "amq.topic", "-r", f"{key}.*", "-c", "1", "cat"]
    started = command("consume", amqp_server.url, *options)
    consumer = ServerProcess(started, tmp_path / "errors.log")

    def publish_and_check_exit() -> bool:
        tool("publish", "-e", "amq.topic", "-r", f"{key}.a.b", "-b", "other\n")
        tool("publish", "-e", "amq.topic", "-r", f"{key}.a", "-b", "routed\n")
        return consumer.process.poll() is not None

    try:
        # amqp-consume does not report when its queue is bound, and earlier messages are dropped.
        wait_until(publish_and_check_exit, "the consumer to exit")
        assert consumer.wait_for(".", 5).string == "routed\n"
        assert consumer.process.wait(5) == 0
    finally:
        consumer.kill()


def test_deleting_a_queue_reports_its_message_count(tool: Tool, name: Name) -> None:
    queue = name("gone")
    tool("declare-queue", "-q", queue, "-d")
    tool("publish", "-r", queue, "-b", "m")
    kept = tool("delete-queue", "-q", queue, "-e")
    assert kept.returncode != 0
    assert f"queue '{queue}' in vhost '/' not empty".encode() in kept.stderr
    deleted = tool("delete-queue", "-q", queue)
    assert (deleted.returncode, deleted.stdout) == (0, b"1\n")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("get -q {missing}", "404, message: NOT_FOUND - no queue '{missing}' in vhost '/'"),
        ("consume -q {missing} cat", "404, message: NOT_FOUND - no queue '{missing}' in vhost '/'"),
        (
            "publish -e {missing} -r k -b m",
            "404, message: NOT_FOUND - no exchange '{missing}' in vhost '/'",
        ),
        (
            "consume -e {missing} -r k cat",
            "404, message: NOT_FOUND - no exchange '{missing}' in vhost '/'",
        ),
        (
            "declare-queue -d -q {queue}",
            "406, message: PRECONDITION_FAILED - inequivalent arg 'durable' for queue '{queue}'"
            " in vhost '/': received 'true' but current is 'false'",
        ),
    ],
    ids=["get", "consume", "publish", "bind", "declare"],
)
def test_errors_are_shown_with_code_and_text(
    tool: Tool, queue: str, name: Name, arguments: str, error: str
) -> None:
    names = {"queue": queue, "missing": name("missing")}
    answer = tool(*arguments.format(**names).split())
    assert answer.returncode == 1
    assert error.format(**names) in answer.stderr.decode()


def test_a_wrong_password_is_refused(tool: Tool, queue: str) -> None:
    answer = tool("get", "-q", queue, password="wrong")
    assert answer.returncode == 1
    assert b"403, message: ACCESS_REFUSED - Login was refused" in answer.stderr
