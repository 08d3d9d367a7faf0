"""`minibroker bridge`: arguments and progress output for `minibroker_client.bridge`."""

from __future__ import annotations

import argparse
import logging
import shutil
import sys
import threading
import time
from collections.abc import Iterable
from typing import Any, TextIO

from minibroker_client.bridge import Bridge, BridgeLink, Health, LinkError, read_links
from minibroker_client.bridge.declaring import with_directory_defaults
from minibroker_client.bridge.link import link_from_table

from ..common.stop_flag import StopFlag
from ..node import logging_setup
from ..processes.signals import stopped_by_signals

REFRESH_INTERVAL = 1.0
"""Seconds between updates of the terminal's status line."""
REPORT_INTERVAL = 10.0
"""Seconds between progress log lines for each link when the output is not a terminal."""
logger = logging.getLogger("minibroker.bridge")
_DESCRIPTION = (
    "Store and forward: consume messages from a queue on the source broker, publish them to "
    "an exchange on the target broker, and remove each one only after the target has "
    "confirmed it. Messages that cannot be forwarded yet stay in the queue, subject to its "
    "own limits (x-max-length-bytes, x-overflow). Any transport URL works: "
    "file:///directory, minibroker://, amqp:// and so on. TLS certificates go in the URL, "
    "which must then be quoted: "
    "amqps://central/?ssl_ca_certs=ca.pem&ssl_certfile=me.pem&ssl_keyfile=me.key. The link waits "
    "for a missing source queue, unless --declare or --bind creates it. `minibroker status` shows "
    "the links that read from a MiniBroker."
)
_EPILOG = (
    "On a terminal, progress is shown in a status line. Otherwise each busy link is logged "
    f"every {REPORT_INTERVAL:g} seconds, as is every state change. SIGTERM or SIGINT stops the "
    "bridge once the messages in flight are confirmed; a second signal stops it immediately. "
    "Exit status: 0 after a signal, 1 after a second signal or if a link failed, 2 for "
    "invalid settings."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker bridge`."""
    parser.description, parser.epilog = _DESCRIPTION, _EPILOG
    add = parser.add_argument
    add("--from", metavar="URL", help="the source broker")
    add("--queue", metavar="Q", help="the queue to consume from on the source broker")
    add("--to", metavar="URL", help="the target broker")
    add("--exchange", metavar="E", help="the target exchange ('' is the default exchange)")
    add("--routing-key", metavar="K", help="routing key for all messages (default: unchanged)")
    add(
        "--bind", metavar="E=K", action="append",
        help="bind the queue to exchange E on the source broker with routing key K, declaring the "
        "queue and the exchange if they are missing (can be repeated)",
    )  # fmt: skip
    add(
        "--declare", action=argparse.BooleanOptionalAction,
        help="declare missing queues and exchanges on both brokers, or wait until an application "
        "has declared them (default: declare them only in a file:// target)",
    )  # fmt: skip
    add("--name", metavar="NAME", help="link name, used in logs and in the loop-prevention header")
    add("--rate", type=float, metavar="N", help="forward at most N messages per second")
    add(
        "--confirm-window", type=int, metavar="N",
        help="maximum number of unconfirmed messages (default: 1000)",
    )  # fmt: skip
    for option, subject in (
        ("--unroutable", "a message that the target routes to no queue"),
        ("--unfit", "a message that the target can never accept, such as an oversized one"),
    ):
        add(
            option, choices=["retry", "drop", "dead-letter"],
            help=f"how to handle {subject} (default: retry)",
        )  # fmt: skip
    add(
        "--config",
        metavar="FILE.toml",
        help="read links from [[link]] tables (supports more settings)",
    )
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    try:
        bridge = Bridge(*_links(vars(options)))
    except (LinkError, OSError) as error:
        print(f"minibroker: {error}", file=sys.stderr)
        return 2
    logging_setup.set_up("info", "text")
    progress = Progress(sys.stderr, time.monotonic())
    for handler in logging.getLogger().handlers:
        handler.addFilter(progress.clear_status_line)
    with stopped_by_signals(status=1) as stopping:
        bridge.start()
        threading.Thread(target=_stop_when_ended, args=(bridge, stopping), daemon=True).start()
        while not stopping.wait(progress.interval):
            progress.show(bridge.health().values(), time.monotonic())
        bridge.stop()
        progress.close(bridge.health().values())
        return 1 if any(each.state == "failed" for each in bridge.health().values()) else 0


def _stop_when_ended(bridge: Bridge, stopping: StopFlag) -> None:
    bridge.join()
    stopping.set()


def _links(given: dict[str, Any]) -> Iterable[BridgeLink]:
    config = given["config"]
    table = {
        name: value
        for name, value in given.items()
        if name not in {"config", "run", "bind"} and value is not None
    }
    if given["bind"]:
        table["bindings"] = _bindings(given["bind"])
    links = [] if config is None else read_links(config)
    if table or config is None:
        for name in ("from", "queue", "to", "exchange"):
            if name not in table:
                more = (
                    ""
                    if config is None
                    else "; link options define an extra link and do not apply to the links in "
                    "--config"
                )
                raise LinkError(f"--{name} is required{more}")
        links.append(link_from_table(table))
    return [with_directory_defaults(link) for link in links]


def _bindings(given: list[str]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for each in given:
        exchange, sign, key = each.partition("=")
        if not (exchange and sign):
            raise LinkError(f"--bind {each!r}: expected EXCHANGE=KEY, such as readings=sensor.#")
        found.setdefault(exchange, []).append(key)
    return found


class Progress:
    """Reports the links' progress: a status line on a terminal, periodic log lines otherwise."""

    def __init__(self, stream: TextIO, now: float) -> None:
        """Report to `stream`. `now` is the monotonic time, as in `show`."""
        self._stream = stream
        self._is_terminal = stream.isatty()
        self.interval = REFRESH_INTERVAL if self._is_terminal else REPORT_INTERVAL
        """Seconds between calls of `show`."""
        self._last_report_time = now
        self._last_forwarded: dict[str, int] = {}
        self._width = 0
        self._lock = threading.RLock()  # links log from their own threads

    def show(self, healths: Iterable[Health], now: float) -> None:
        """Redraw the status line or, without a terminal, log the busy links when a
        report is due.
        """
        if self._is_terminal:
            line = " | ".join(self._status_lines(healths, now))
            line = line[: shutil.get_terminal_size().columns - 1]
            with self._lock:
                self._stream.write(f"\r{line.ljust(self._width)}")
                self._stream.flush()
                self._width = len(line)
        elif now - self._last_report_time >= REPORT_INTERVAL:
            busy = [each for each in healths if each.lag != 0 or self._has_forwarded(each)]
            for text in self._status_lines(busy, now):
                logger.info("%s", text)

    def _has_forwarded(self, health: Health) -> bool:
        return health.forwarded != self._last_forwarded.get(health.name, 0)

    def _status_lines(self, healths: Iterable[Health], now: float) -> list[str]:
        seconds = max(now - self._last_report_time, 1e-9)
        self._last_report_time = now
        texts = []
        for health in healths:
            rate = (health.forwarded - self._last_forwarded.get(health.name, 0)) / seconds
            self._last_forwarded[health.name] = health.forwarded
            texts.append(f"{health}, {rate:,.0f}/s")
        return texts

    def clear_status_line(self, _: object) -> bool:
        """Erase the status line before a record is logged. A logging filter that passes all
        records.
        """
        with self._lock:
            if self._width:
                self._stream.write(f"\r{' ' * self._width}\r")
                self._stream.flush()
                self._width = 0
        return True

    def close(self, healths: Iterable[Health]) -> None:
        """Print the final state of each link on its own line."""
        self.clear_status_line(None)
        for health in healths:
            self._stream.write(f"{health}\n")
        self._stream.flush()
