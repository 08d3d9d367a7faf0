"""`minibroker replay`: replaying a trace, and the exit statuses."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from minibroker import Broker
from minibroker.admin.replay_target import Counts, Targets
from minibroker.cli import main
from minibroker.cli.replay import TraceSummary, replay
from minibroker.recording import Selection
from minibroker.recording.events import NotRecorded
from minibroker.wire.amqp import encode_properties
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.properties import Properties

from ..support.installed import require_module
from ..support.servers.base import AmqpServer
from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT
from .recorder import RecordProcess
from .traces import bound, exchange, published, queue, write

pika = require_module("pika")
Capture = pytest.CaptureFixture[str]
MESSAGES = [
    published("orders", "eu.new", b"1", at=10),
    published("orders", "us.new", b"2", at=20),
    published("", "jobs", b"3", at=30),
]
DECLARED = [exchange("orders"), queue("eu"), queue("jobs"), bound("orders", "eu", "eu.#")]


@pytest.fixture
def target() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def url(target: Broker) -> Iterator[str]:
    with target.listen(port=0) as server:
        yield server.url


@pytest.fixture
def trace(tmp_path: Path) -> Path:
    return write(tmp_path / "trace", *DECLARED, *MESSAGES)


def contents(broker: Broker) -> dict[str, list[tuple[bytes, bytes]]]:
    """Return the encoded properties and the body of each message, by queue."""
    channel = broker.connect("/").channel()
    found: dict[str, list[tuple[bytes, bytes]]] = {}
    for name in sorted(broker.vhosts["/"].queues):
        messages = found["amq.gen" if name.startswith("amq.gen") else name] = []
        while (got := channel.get(name)) is not None:
            message = got.entry.message
            messages.append((encode_properties(message.properties), message.body))
    return found


def bodies(broker: Broker) -> dict[str, list[bytes]]:
    return {name: [body for _, body in each] for name, each in contents(broker).items()}


def test_a_trace_is_republished(trace: Path, target: Broker, url: str, capsys: Capture) -> None:
    assert main(["replay", str(trace), "--to", url, "--speed", "max"]) == 0
    captured = capsys.readouterr()
    assert captured.out == "3 published, 3 confirmed, 0 returned, 0 rejected\n"
    assert captured.err == ""
    assert bodies(target) == {"eu": [b"1"], "jobs": [b"3"]}


@pytest.mark.parametrize(
    ("options", "left"),
    [
        (["--exchange", "orders"], {"eu": [b"1"], "jobs": []}),
        (["--exchange", ""], {"eu": [], "jobs": [b"3"]}),
        (["--routing-key", "*o*", "--count", "1"], {"eu": [], "jobs": [b"3"]}),
        (["--count", "0"], {"eu": [], "jobs": []}),
    ],
)
def test_messages_can_be_selected(
    options: list[str], left: dict[str, list[bytes]], trace: Path, target: Broker, url: str
) -> None:
    target.connect("/").channel().declare_queue("eu")
    assert main(["replay", str(trace), "--to", url, "--speed", "max", *options]) == 0
    assert bodies(target) == left if left["eu"] or left["jobs"] else {"eu": []}


def test_no_declare_skips_the_declarations(
    trace: Path, target: Broker, url: str, capsys: Capture
) -> None:
    assert main(["replay", str(trace), "--to", url, "--speed", "max", "--no-declare"]) == 1
    captured = capsys.readouterr()
    assert captured.out == "3 published, 1 confirmed, 0 returned, 2 rejected\n"
    assert "rejected: exchange 'orders', routing key 'eu.new': " in captured.err
    assert bodies(target) == {}


def test_a_failed_declaration_stops_the_replay_before_publishing(
    trace: Path, target: Broker, url: str, capsys: Capture
) -> None:
    target.connect("/").channel().declare_queue("jobs", durable=True)
    assert main(["replay", str(trace), "--to", url, "--speed", "max"]) == 1
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("minibroker: queue 'jobs': ")
    assert captured.err.endswith("; use --no-declare to skip the declarations\n")
    assert bodies(target)["jobs"] == []


def test_a_dry_run_prints_the_planned_actions(trace: Path, capsys: Capture) -> None:
    assert main(["replay", str(trace), "--dry-run"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "declare exchange 'orders' of type topic in virtual host '/'",
        "declare queue 'eu' in virtual host '/'",
        "declare queue 'jobs' in virtual host '/'",
        "bind queue 'eu' to exchange 'orders' with routing key 'eu.#' in virtual host '/'",
        "10.000 ms: publish 1 bytes to exchange 'orders' with routing key 'eu.new' in virtual host "
        "'/'",
        "20.000 ms: publish 1 bytes to exchange 'orders' with routing key 'us.new' in virtual host "
        "'/'",
        "30.000 ms: publish 1 bytes to exchange '' with routing key 'jobs' in virtual host '/'",
    ]
    assert main(["replay", str(trace), "--dry-run", "--no-declare", "--count", "1"]) == 0
    assert capsys.readouterr().out.count("\n") == 1


@pytest.mark.integration
def test_messages_without_bodies_require_fill(
    tmp_path: Path, target: Broker, url: str, capsys: Capture
) -> None:
    trace = write(tmp_path / "trace", queue("q"), published("", "q", None))
    words = ["replay", str(trace), "--to", url, "--speed", "max"]
    assert main(words) == 2
    assert "1 of 1 messages have no body" in capsys.readouterr().err
    assert bodies(target) == {}
    assert main([*words, "--fill"]) == 0
    assert bodies(target) == {"q": [bytes(3)]}


def test_a_truncated_trace_is_replayed_up_to_the_truncation(
    trace: Path, target: Broker, url: str, capsys: Capture
) -> None:
    trace.write_bytes(trace.read_bytes()[:-20])
    assert main(["replay", str(trace), "--to", url, "--speed", "max"]) == 0
    assert f"{trace}: line 8 is incomplete" in capsys.readouterr().err
    assert bodies(target) == {"eu": [b"1"], "jobs": []}


def test_gaps_and_conflicting_declarations_are_reported(tmp_path: Path, capsys: Capture) -> None:
    gap = NotRecorded(7, 0, "client", 1500.0, "/", "no AMQP")
    again = queue("q", durable=True)
    trace = write(tmp_path / "trace", queue("q"), again, gap)
    assert main(["replay", str(trace), "--dry-run"]) == 0
    assert capsys.readouterr().err.splitlines() == [
        f"{trace}: connection 7 was not recorded after 1500 ms: no AMQP",
        f"{trace}: queue 'q' was redeclared with different settings at 0 ms; "
        "using the first declaration",
    ]


@pytest.mark.parametrize(
    ("content", "options", "expected"),
    [
        (None, ["--to", "amqp://{}"], "No such file"),
        (b"hello\n", ["--to", "amqp://{}"], "not a trace"),
        (b"damaged", ["--to", "amqp://{}"], "line 9"),
        (b"", [], "--to is required"),
        (b"", ["--to", "amqp://{}"], "refused"),
        (b"", ["--to", "x://y"], "no transport for URL scheme 'x'"),
    ],
)
def test_unusable_input_is_a_one_line_error_and_exits_with_2(
    content, options, expected, trace, unused_address, capsys
):
    options = [each.format(unused_address) for each in options]
    if content is None:
        trace.unlink()
    elif content.endswith(b"\n"):
        trace.write_bytes(content)
    elif content:
        trace.write_bytes(trace.read_bytes() + b'{"event":"burnt"}\n')
    assert main(["replay", str(trace), "--speed", "max", *options]) == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("minibroker: ")
    assert expected in captured.err
    assert captured.err.count("\n") == 1


def test_the_summary_reads_past_the_last_selected_message() -> None:
    survey = TraceSummary.of([*MESSAGES, *DECLARED], Selection(count=1))
    assert (survey.messages, survey.vhosts, survey.without_body) == (1, {"/"}, 0)
    assert list(survey.topology.vhosts["/"].queues) == ["eu", "jobs"]


class FakeClock:
    """A clock that advances only in `wait`, by the requested time."""

    def __init__(self) -> None:
        self.now = 0.0
        self.waits: list[float] = []

    def read(self) -> float:
        return self.now

    def wait(self, seconds: float) -> bool:
        self.waits.append(round(seconds, 6))
        self.now += seconds
        return False


def test_time_is_scaled_by_a_clock_that_is_passed_in(url: str) -> None:
    for speed, waits in ((1.0, [0.0, 0.01, 0.01]), (10.0, [0.0, 0.001, 0.001]), (None, [0.0] * 3)):
        time = FakeClock()
        with Targets(url) as targets:
            counts = replay(
                [published("", "none", at=each.at) for each in MESSAGES],
                targets, speed, time.read, time.wait,
            )  # fmt: skip
        assert time.waits == waits
        assert counts == Counts(3)


def test_a_lost_connection_ends_the_replay_with_the_counts_so_far(
    target: Broker, capsys: Capture
) -> None:
    server = target.listen(port=0)
    done: list[int] = []

    def wait(_: float) -> bool:
        done.append(1)
        if len(done) == 3:
            server.close(0)
        return False

    with Targets(server.url) as targets:
        counts = replay([published("", "none")] * 5, targets, None, lambda: 0.0, wait)
    assert counts.confirmed >= 1
    assert counts.published == counts.confirmed + counts.lost < 5
    assert capsys.readouterr().err.startswith("minibroker: ")


def test_an_out_of_range_timestamp_fails_only_its_own_message(
    target: Broker, url: str, tmp_path: Path, capsys: Capture
) -> None:
    """A timestamp in milliseconds is accepted, but a larger one may be out of range."""
    far = [1_700_000_000_000, 1_700_000_000_000_000_000]
    times = [published("", "q", properties=Properties(timestamp=FarTimestamp(at))) for at in far]
    trace = write(tmp_path / "trace", queue("q"), *times, published("", "q", b"last"))
    status = main(["replay", str(trace), "--to", url, "--speed", "max"])
    captured = capsys.readouterr()
    left = bodies(target)["q"]
    assert left[0] == b"x"
    assert left[-1] == b"last"
    refused = 3 - len(left)
    assert status == bool(refused)
    assert captured.out == f"3 published, {len(left)} confirmed, 0 returned, {refused} rejected\n"


@pytest.mark.integration
def test_a_signal_ends_it_between_two_messages(tmp_path: Path, url: str) -> None:
    trace = write(
        tmp_path / "trace", queue("q"), published("", "q", mandatory=True),
        published("none", "q"), published("", "q", at=3_600_000),
    )  # fmt: skip
    process = subprocess.Popen(
        [sys.executable, "-m", "minibroker", "replay", str(trace), "--to", url],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment(),
    )  # fmt: skip
    try:
        assert process.stderr is not None
        assert "rejected: exchange 'none'" in process.stderr.readline()
        process.send_signal(signal.SIGTERM)
        out, log = process.communicate(timeout=TIMEOUT)
    finally:
        process.kill()
        process.communicate()
    assert process.returncode == 1
    assert out == "2 published, 1 confirmed, 0 returned, 1 rejected\n"
    assert log == "interrupted by a signal; 3 messages were selected\n"


def fill(url: str) -> None:
    """Act as an application that uses bindings, properties, confirms and transactions."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.exchange_declare("rt.events", "topic", auto_delete=False)
        channel.exchange_declare("rt.all", "fanout")
        channel.exchange_bind("rt.events", "rt.all")
        channel.queue_declare("rt.jobs", durable=True, arguments={"x-max-priority": 5})
        channel.queue_declare("rt.log", arguments={"x-max-length": 50})
        channel.queue_bind("rt.log", "rt.events", "#")
        channel.queue_bind("rt.jobs", "rt.events", "job.*", arguments={"a": 1})
        own = channel.queue_declare("").method.queue
        channel.queue_bind(own, "rt.all")
        channel.confirm_delivery()
        for number in range(100):
            properties: Any = pika.BasicProperties(
                "application/json" if number % 2 else None, priority=number % 5,
                headers={"n": number, "big": 1 << 40, "raw": b"\x00", "price": Decimal("1.5"),
                         "list": [1, {"x": None}]},
                delivery_mode=2, timestamp=1_700_000_000, message_id=str(number),
            )  # fmt: skip
            channel.basic_publish("rt.all", f"job.{number}", b'{"n": %d}' % number, properties)
        channel.basic_publish("", own, b"own")
        channel.basic_publish("", "rt.jobs", bytes(300_000))
        channel = connection.channel()
        channel.tx_select()
        channel.basic_publish("", "rt.log", b"committed")
        channel.tx_commit()
        channel.basic_publish("", "rt.log", b"rolled back")
        channel.tx_rollback()


@pytest.mark.integration
def test_a_recorded_and_replayed_session_gives_the_same_messages(
    tmp_path: Path, target: Broker, url: str
) -> None:
    out = tmp_path / "trace"
    with Broker() as source, source.listen(port=0) as server:
        with RecordProcess(server.url, out) as record:
            fill(record.guest_url)
            assert record.shut_down()[0] == 0
        expected = contents(source)
    assert main(["replay", str(out), "--to", url, "--speed", "max"]) == 0
    assert sorted(expected) == ["amq.gen", "rt.jobs", "rt.log"]
    assert [len(each) for each in expected.values()] == [101, 101, 50]
    assert contents(target) == expected
    target.connect("/").channel().declare_queue(  # must match the recorded declaration
        "rt.jobs", durable=True, arguments={"x-max-priority": 5}
    )


@pytest.mark.sample(1)
@pytest.mark.integration
def test_a_trace_from_another_broker_gives_the_same_result(
    amqp_server: AmqpServer, tmp_path: Path, target: Broker, url: str
) -> None:
    out = tmp_path / "trace"
    with RecordProcess(amqp_server.url, out) as record:
        fill(record.guest_url)
        assert record.shut_down()[0] == 0
    expected: list[tuple[bytes, Any]] = []
    with pika.BlockingConnection(pika.URLParameters(amqp_server.url)) as connection:
        channel = connection.channel()
        while (got := channel.basic_get("rt.log", auto_ack=True))[0] is not None:
            expected.append((got[2], got[1].headers))
        for name in ("rt.log", "rt.jobs"):
            channel.queue_delete(name)
        for name in ("rt.all", "rt.events"):
            channel.exchange_delete(name)
    assert main(["replay", str(out), "--to", url, "--speed", "max"]) == 0
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        replayed = []
        while (got := channel.basic_get("rt.log", auto_ack=True))[0] is not None:
            replayed.append((got[2], got[1].headers))
    assert len(replayed) == 50
    assert replayed == expected


# -- Arguments


def test_the_help_describes_the_command(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["replay", "--help"])
    assert ended.value.code == 0
    out = " ".join(capsys.readouterr().out.split())
    for words in ("--to URL", "--speed N", "--no-declare", "--routing-key GLOB", "Exit status: 0"):
        assert words in out


@pytest.mark.parametrize(
    ("option", "value"),
    [("--speed", "fast"), ("--speed", "0"), ("--speed", "-1"), ("--speed", "nan"),
     ("--speed", "inf"), ("--count", "-1"), ("--count", "x")],
)  # fmt: skip
def test_an_invalid_number_is_reported(option: str, value: str, capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["replay", "trace", option, value])
    assert ended.value.code == 2
    message = capsys.readouterr().err
    assert option in message
    assert f"'{value}'" in message
