"""`minibroker record`: runs a `minibroker.recording` proxy and writes its trace.

One line is printed to standard output once the proxy accepts connections. Logs and errors go to
standard error.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import signal
import ssl
import sys
from datetime import UTC, datetime

from ..common.descriptors import raise_open_file_limit
from ..common.userfiles import expand_home
from ..node import logging_setup
from ..processes.signals import on_signal
from ..recording import Event, Header, ProxySettings, RecordingProxy, TraceWriter

DEFAULT_LISTEN = "127.0.0.1:0"
"""The default address: any free port on loopback."""
EXIT_OK, EXIT_FAILED, EXIT_ERROR = 0, 1, 2
logger = logging.getLogger("minibroker.record")
_DESCRIPTION = (
    "Run a proxy in front of a broker and record its traffic in a trace file: the clients' "
    "declarations, bindings, publishes and acks, and the broker's responses. Bytes pass "
    "through unchanged. Once the proxy accepts connections, it prints one line to standard "
    "output, such as: ready amqp://127.0.0.1:40000. Clients log in with their usual "
    "credentials, which are not recorded."
)
_EPILOG = (
    "SIGTERM or SIGINT stops the proxy and closes its connections. If writing the trace "
    "fails, the proxy logs an error and keeps forwarding. Exit status: 0 after a signal, 1 "
    "after a second signal or if the trace is incomplete, 2 if the proxy cannot start "
    "because the broker is unreachable or the port or file cannot be used."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker record`."""
    parser.description, parser.epilog = _DESCRIPTION, _EPILOG
    add = parser.add_argument
    add("--upstream", required=True, metavar="URL", help="the broker: amqp://host or amqps://host")
    add(
        "--out", required=True, type=expand_home, metavar="FILE",
        help="the trace file to create; it must not exist yet",
    )  # fmt: skip
    add("--overwrite", action="store_true", help="overwrite an existing trace file")
    add(
        "--listen", default=DEFAULT_LISTEN, metavar="HOST:PORT",
        help=f"address for clients to connect to, without TLS (default: {DEFAULT_LISTEN}, "
        "any free port)",
    )  # fmt: skip
    add(
        "--upstream-ca", type=expand_home, metavar="FILE",
        help="CA certificates to trust for amqps://, in PEM format",
    )  # fmt: skip
    add("--no-bodies", action="store_true", help="record only the size of each message body")
    add(
        "--redact", action="append", default=[], metavar="HEADER",
        help="omit the value of this message header from the trace (can be repeated)",
    )  # fmt: skip
    parser.set_defaults(run=run_record)


def run_record(options: argparse.Namespace) -> int:
    """Record until a signal arrives, and return the exit status."""
    raise_open_file_limit()
    try:
        return asyncio.run(_record(options))
    except (OSError, ValueError) as error:
        print(f"minibroker: {error}", file=sys.stderr)
        return EXIT_ERROR


async def _record(options: argparse.Namespace) -> int:
    stopping = _stopped_by_signals()
    host, port = _address(options.listen)
    recording = Recording()
    settings = ProxySettings(
        host, port, "none" if options.no_bodies else "published", _tls(options.upstream_ca),
        turn_ended=recording.flush,
    )  # fmt: skip
    proxy = RecordingProxy(options.upstream, recording.write, settings)
    await proxy.check()
    try:
        await proxy.start()
    except OSError as error:
        reason = error.strerror or error
        raise ValueError(f"--listen: cannot listen on {options.listen}: {reason}") from None
    try:
        # No client has been accepted yet, because the event loop has not run since `start`.
        recording.writer = _writer(options, proxy.upstream.url)
        logging_setup.set_up("info", "text")
        print(f"ready {proxy.url}", flush=True)
        await stopping.wait()
    finally:
        await proxy.close()
        recording.close()
    logger.info("recorded %d events", recording.events)
    return EXIT_FAILED if recording.failed else EXIT_OK


def _writer(options: argparse.Namespace, upstream: str) -> TraceWriter:
    header = Header.of_now(upstream, datetime.now(UTC))
    out = options.out
    try:
        return TraceWriter(
            out, header, overwrite=options.overwrite, bodies=not options.no_bodies,
            redact=options.redact,
        )  # fmt: skip
    except FileExistsError:
        reason = f"{out} already exists; choose another name or pass --overwrite"
    except OSError as error:
        reason = f"{out} cannot be written: {error.strerror or error}"
    raise ValueError(f"--out: {reason}")


def _stopped_by_signals() -> asyncio.Event:
    """Return an event that the first signal sets. A second signal exits the process."""
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()

    def stop() -> None:
        if stopping.is_set():
            os._exit(EXIT_FAILED)
        stopping.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        on_signal(loop, number, stop)
    return stopping


def _address(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535:
        raise ValueError(
            f"--listen: expected HOST:PORT, not {text!r}; use {DEFAULT_LISTEN} for any free port"
        )
    return host.removeprefix("[").removesuffix("]"), int(port)


def _tls(file: str | None) -> ssl.SSLContext | None:
    if file is None:
        return None
    try:
        return ssl.create_default_context(cafile=file)
    except OSError as error:
        raise ValueError(f"--upstream-ca: {file} cannot be used: {error}") from None


class Recording:
    """Writes events to a trace. After a write error, recording stops but the proxy
    keeps running.
    """

    def __init__(self) -> None:
        self.writer: TraceWriter | None = None
        self.events = 0
        """The number of events written."""
        self.failed = False

    def write(self, event: Event) -> None:
        """Add a proxy event to the trace."""
        if self.writer is not None:
            self.writer.write(event)
            self.events += 1

    def flush(self) -> None:
        """Flush the buffered events to the operating system."""
        writer = self.writer
        if writer is None:
            return
        try:
            writer.flush()
        except OSError as error:
            self.writer = None
            self.failed = True
            logger.error(  # noqa: TRY400 -- no traceback needed
                "%s cannot be written: %s; recording has stopped, but the proxy keeps running",
                writer.path, error.strerror or error,
            )  # fmt: skip

    def close(self) -> None:
        """Flush and close the trace."""
        self.flush()
        if self.writer is not None:
            self.writer.close()
