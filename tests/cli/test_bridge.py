"""`minibroker bridge`: options, progress output and exit statuses."""

from __future__ import annotations

import io
import logging
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker.cli.bridge import Progress
from minibroker.wire.amqp.spec import ConfirmSelect, ExchangeDeclare, QueueDeclare
from minibroker_client import Connection, Queue
from minibroker_client.bridge import Health
from minibroker_client.exceptions import NotFound

from ..support.servers.serve import environment
from ..support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

Capture = pytest.CaptureFixture[str]
BASE_ARGUMENTS = [
    "bridge",
    "--from",
    "memory://a",
    "--queue",
    "q",
    "--to",
    "memory://b",
    "--exchange",
    "e",
]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["bridge"], "--from is required"),
        (BASE_ARGUMENTS[:-2], "--exchange is required"),
        (
            [*BASE_ARGUMENTS, "--rate", "-1"],
            "link 'q->e': rate must be a non-negative number, got -1.0",
        ),
        (
            [*BASE_ARGUMENTS, "--confirm-window", "0"],
            "link 'q->e': confirm_window must be an integer",
        ),
        (
            [*BASE_ARGUMENTS[:-4], "--to", "x://y", "--exchange", "e"],
            "to: no transport for URL scheme 'x'",
        ),
        (["bridge", "--config", "/none.toml"], "none.toml"),
        ([*BASE_ARGUMENTS, "--bind", "readings"], "--bind 'readings': expected EXCHANGE=KEY"),
    ],
)
def test_invalid_settings_exit_with_2(arguments: list[str], expected: str, capsys: Capture) -> None:
    assert main(arguments) == 2
    log = capsys.readouterr().err
    assert log.startswith("minibroker: ")
    assert expected in log
    assert log.count("\n") == 1


def test_link_options_define_a_link_separate_from_the_config_file(
    tmp_path: Path, capsys: Capture
) -> None:
    path = tmp_path / "bridge.toml"
    path.write_text(
        '[[link]]\nname = "q->e"\nfrom = "memory://"\nqueue = "x"\nto = "memory://"\nexchange = ""'
    )
    assert main(["bridge", "--config", str(path), "--rate", "3"]) == 2
    assert "--from is required; link options define an extra link" in capsys.readouterr().err
    assert main([*BASE_ARGUMENTS, "--name", "q->e", "--config", str(path)]) == 2
    assert "two links are named 'q->e'" in capsys.readouterr().err


def test_the_help_describes_the_command(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["bridge", "--help"])
    assert ended.value.code == 0
    out = " ".join(capsys.readouterr().out.split())
    for words in ("--from URL", "--routing-key K", "x-overflow", "Exit status: 0 after a signal"):
        assert words in out


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_terminal_has_one_line_that_is_overwritten() -> None:
    terminal, health = Terminal(), Health("up")
    progress = Progress(terminal, now=0.0)
    health.forwarded, health.lag = 500, 12345
    progress.show([health], now=0.5)
    assert terminal.getvalue().startswith("\rup: starting since ")
    assert terminal.getvalue().endswith(", 500 forwarded, lag 12345, 1,000/s")
    health.forwarded, health.lag = 510, 0
    progress.show([health], now=1.5)
    one, two = terminal.getvalue().split("\r")[1:]
    assert two.rstrip().endswith("510 forwarded, lag 0, 10/s")
    assert len(two) == len(one)
    progress.close([health])
    assert terminal.getvalue().endswith(f"\r{' ' * len(two.rstrip())}\r{health}\n")


def test_a_log_record_replaces_the_status_line() -> None:
    terminal, health = Terminal(), Health("up")
    progress = Progress(terminal, now=0.0)
    assert progress.clear_status_line(None)
    assert terminal.getvalue() == ""
    progress.show([health], now=1.0)
    line = terminal.getvalue()
    assert progress.clear_status_line(None)
    assert terminal.getvalue() == f"{line}\r{' ' * (len(line) - 1)}\r"


def test_the_status_line_fits_the_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    terminal, health = Terminal(), Health("up")
    health._record_error("it is away " * 20)
    health._set_state("retrying")
    Progress(terminal, now=0.0).show([health], now=1.0)
    assert len(terminal.getvalue()) == 40


def test_without_a_terminal_each_link_is_logged_periodically(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    file = io.StringIO()
    progress = Progress(file, now=0.0)
    links = [Health("up"), Health("down")]
    for now in (0.5, 9.5, 10.0, 10.5, 20.5):
        progress.show(links, now=now)
    assert len(caplog.records) == 4
    assert "down: starting since" in caplog.text
    progress.close(links)
    assert file.getvalue() == f"{links[0]}\n{links[1]}\n"


def test_an_idle_link_has_no_line(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    progress, link = Progress(io.StringIO(), now=0.0), Health("up")
    link.lag = 0
    for now, forwarded in ((10.0, 0), (20.0, 5), (30.0, 5), (40.0, 5)):
        link.forwarded = forwarded
        progress.show([link], now=now)
    assert [record.message.partition(", ")[2] for record in caplog.records] == [
        "5 forwarded, lag 0, 0/s"
    ]


# -- In a subprocess


@pytest.fixture
def server_url() -> Iterator[str]:
    with Broker() as broker, broker.listen("127.0.0.1", 0) as server:
        yield server.url


@pytest.fixture
def bridge() -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """Yield a function that starts `minibroker bridge` with the given arguments."""
    processes: list[subprocess.Popen[str]] = []

    def started(*arguments: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-m", "minibroker", "bridge", *arguments],
            stderr=subprocess.PIPE, text=True, env=environment(),
        )  # fmt: skip
        processes.append(process)
        return process

    yield started
    for process in processes:
        if process.poll() is None:
            process.kill()
        process.communicate()


def store_messages(directory: Path, *bodies: bytes) -> str:
    """Store messages in queue `q` of a data directory, and return the directory's URL."""
    url = f"file://{directory}"
    with Connection(url) as connection:
        raw = connection.channel()._usable_transport
        raw.call(QueueDeclare("q", durable=True))
        raw.call(ConfirmSelect())
        for body in bodies:
            raw.publish("", "q", body, raw.properties({"delivery_mode": 2}))
        raw.wait_for_answers(0, TIMEOUT)
    return url


def received(url: str, number: int) -> list[Any]:
    """Consume `number` messages from queue `out`."""
    got: list[Any] = []
    with Connection(url) as connection:
        channel = connection.channel()
        channel.declare_queue("out")
        channel.consume("out", lambda each: got.append(each.message), no_ack=True)
        while len(got) < number:
            connection.drain_events(TIMEOUT)
    return got


@pytest.mark.integration
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_it_forwards_from_a_directory_until_a_signal(
    tmp_path: Path, server_url: str, bridge: Any, number: signal.Signals
) -> None:
    url = store_messages(tmp_path / "spool", b"1", b"2", b"3")
    to = ["--to", server_url, "--exchange", "", "--routing-key", "out", "--name", "up"]
    process = bridge("--from", url, "--queue", "q", *to)
    assert [bytes(each.body) for each in received(server_url, 3)] == [b"1", b"2", b"3"]
    process.send_signal(number)
    log = process.communicate(timeout=TIMEOUT)[1]
    assert process.returncode == 0
    assert "bridge up: forwarding to amqp://" in log
    assert log.splitlines()[-1].startswith("up: stopped since ")
    assert log.splitlines()[-1].endswith("3 forwarded, lag 0")
    with Connection(url) as connection:
        assert connection.channel().declare_queue("q", passive=True).message_count == 0


def exchange_exists(connection: Connection, exchange: str) -> bool:
    try:
        connection.channel()._usable_transport.call(ExchangeDeclare(exchange, passive=True))
    except NotFound:
        return False
    return True


@pytest.mark.integration
def test_one_command_sets_up_a_new_data_directory(
    tmp_path: Path, server_url: str, bridge: Any
) -> None:
    url = f"file://{tmp_path}/spool"
    process = bridge(
        "--from", url, "--queue", "out", "--bind", "readings=a.#", "--bind", "readings=b",
        "--to", server_url, "--exchange", "readings", "--declare", "--name", "up",
    )  # fmt: skip
    with Connection(server_url) as there:
        wait_until(lambda: exchange_exists(there, "readings"))  # the target is opened last
        there.channel()._usable_transport.call(ExchangeDeclare("readings", "topic", durable=True))
    process.terminate()
    process.communicate(timeout=TIMEOUT)
    with Connection(url) as own:
        raw = own.channel()._usable_transport
        raw.publish("readings", "a.x", b"1", raw.properties({}))
        raw.publish("readings", "b", b"2", raw.properties({}))
        assert raw.call(QueueDeclare("out", durable=True)).message_count == 2


@pytest.mark.integration
def test_it_waits_for_the_queue_of_the_application(tmp_path, server_url, bridge):
    url = f"file://{tmp_path}/spool?shared=true"
    to = ["--to", server_url, "--exchange", "", "--routing-key", "out"]
    with Connection(url) as application:
        application.connect()
        process = bridge("--from", url, "--queue", "q", *to)
        assert any("no queue 'q'" in line for line in process.stderr)
        application.Producer().publish(b"1", routing_key="q", declare=[Queue("q", message_ttl=60)])
        assert [bytes(each.body) for each in received(server_url, 1)] == [b"1"]


@pytest.mark.integration
def test_it_exits_with_an_error_when_no_link_is_left(tmp_path, server_url, bridge):
    url = store_messages(tmp_path / "spool", b"1")
    path = tmp_path / "bridge.toml"
    path.write_text(
        f'[[link]]\nfrom = "{url}"\nqueue = "q"\nto = "{server_url}"\nexchange = ""\n'
        "queue_arguments = { x-message-ttl = 5 }\n"
    )
    process = bridge("--config", str(path))
    log = process.communicate(timeout=TIMEOUT)[1]
    assert (process.returncode, "Traceback" in log) == (1, False)
    assert "queue 'q' does not fit the link's settings" in log


@pytest.mark.integration
def test_a_file_has_several_links(tmp_path: Path, server_url: str, bridge: Any) -> None:
    urls = [store_messages(tmp_path / name, name.encode()) for name in ("one", "two")]
    path = tmp_path / "bridge.toml"
    path.write_text(
        "".join(
            f'[[link]]\nname = "{number}"\nfrom = "{url}"\nqueue = "q"\nto = "{server_url}"\n'
            'exchange = ""\nrouting_key = "out"\n'
            for number, url in enumerate(urls)
        )
    )
    process = bridge("--config", str(path))
    assert sorted(bytes(each.body) for each in received(server_url, 2)) == [b"one", b"two"]
    process.terminate()
    log = process.communicate(timeout=TIMEOUT)[1]
    assert process.returncode == 0
    assert [line.partition(":")[0] for line in log.splitlines()[-2:]] == ["0", "1"]


@pytest.mark.integration
def test_a_second_signal_exits_immediately(tmp_path: Path, bridge: Any) -> None:
    # The target never replies, so the bridge blocks while connecting.
    import socket  # noqa: PLC0415 -- for this test alone

    with socket.create_server(("127.0.0.1", 0)) as silent:
        to = f"amqp://127.0.0.1:{silent.getsockname()[1]}/?connect_timeout=60"
        url = store_messages(tmp_path / "spool")
        process = bridge("--from", url, "--queue", "q", "--to", to, "--exchange", "")
        with silent.accept()[0]:
            process.terminate()
            look_again = threading.Event()
            for _ in range(TIMEOUT * 20):
                process.terminate()
                if process.poll() is not None:
                    break
                look_again.wait(0.05)
    assert process.returncode == 1
