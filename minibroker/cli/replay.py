"""`minibroker replay`: republishes a recorded trace through `minibroker_client`.

The final summary or the dry-run plan goes to standard output, and everything else to standard
error.
"""

from __future__ import annotations

import argparse
import math
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

from minibroker_client.exceptions import MiniBrokerClientError

from ..admin.replay_target import Counts, DeclarationFailed, Targets, is_built_in
from ..common.safe_text import printable, safe_message
from ..common.userfiles import expand_home
from ..processes.signals import stopped_by_signals
from ..recording import Event, Selection, Topology, Trace, paced, publishes, read_trace
from ..recording.events import ExchangeDeclared, NotRecorded, Published, QueueDeclared
from . import count

EXIT_OK, EXIT_FAILED, EXIT_ERROR = 0, 1, 2
_DESCRIPTION = (
    "Republish the messages in a trace from `minibroker record` with their original timing, "
    "after declaring the recorded exchanges, queues and bindings. Only publishes are "
    "replayed: nothing is consumed, deleted or purged. Each message goes to its original "
    "virtual host, unless the URL names one."
)
_EPILOG = (
    "A final line reports how many messages were published, confirmed, returned and "
    "rejected. SIGINT or SIGTERM stops the replay once the messages in flight are confirmed; "
    "a second signal stops it immediately. Exit status: 0 if all messages were confirmed, 1 "
    "if not or if a declaration failed, 2 for a usage error, an unreadable trace or an "
    "unreachable broker."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker replay`."""
    parser.description, parser.epilog = _DESCRIPTION, _EPILOG
    add = parser.add_argument
    add("trace", type=expand_home, metavar="TRACE", help="a trace file from `minibroker record`")
    add("--to", metavar="URL", help="the broker: amqp://user:password@host/ or any transport URL")
    add(
        "--speed", type=_speed, default=1.0, metavar="N",
        help="replay N times as fast as recorded, or 'max' for no delays (default: 1)",
    )  # fmt: skip
    add(
        "--declare", action=argparse.BooleanOptionalAction, default=True,
        help="first declare the recorded exchanges, queues and bindings (default: yes)",
    )  # fmt: skip
    add("--exchange", default="*", metavar="GLOB", help="only messages to matching exchanges")
    add(
        "--routing-key",
        default="*",
        metavar="GLOB",
        help="only messages with matching routing keys",
    )
    add("--count", type=count, metavar="N", help="publish at most N messages")
    add(
        "--fill", action="store_true",
        help="replace bodies that were not recorded with zero bytes of the same length",
    )  # fmt: skip
    add("--dry-run", action="store_true", help="print the planned actions without connecting")
    parser.set_defaults(run=run_replay)


def _speed(text: str) -> float | None:
    """Parse `--speed`: a positive factor, or `None` for "max" (no delays)."""
    if text == "max":
        return None
    speed = float(text)
    if not (math.isfinite(speed) and speed > 0):
        raise ValueError(text)
    return speed


@dataclass(slots=True)
class TraceSummary:
    """A summary of a trace, collected in a first pass before anything is published."""

    topology: Topology = field(default_factory=lambda: Topology(forget=False))
    messages: int = 0
    """The number of selected messages."""
    vhosts: set[str] = field(default_factory=set)
    """The virtual hosts of the selected messages."""
    without_body: int = 0
    """The number of selected messages whose body was not recorded."""
    gaps: list[NotRecorded] = field(default_factory=list)
    """Connections whose recording ended early."""

    @classmethod
    def of(cls, events: Iterable[Event], selection: Selection) -> TraceSummary:
        """Summarize all events. Errors raised by `events` propagate."""
        survey = cls()
        left = survey._scan(events)
        for message in publishes(left, selection):
            survey.messages += 1
            survey.vhosts.add(message.vhost)
            survey.without_body += message.body is None
        for _ in left:
            pass  # declarations may follow the last message
        return survey

    def _scan(self, events: Iterable[Event]) -> Iterator[Event]:
        for event in events:
            self.topology.take(event)
            if isinstance(event, NotRecorded):
                self.gaps.append(event)
            yield event


def run_replay(options: argparse.Namespace) -> int:
    """Replay a trace and return the exit status."""
    selection = Selection(options.exchange, options.routing_key, options.count)
    try:
        trace = read_trace(options.trace)
        survey = TraceSummary.of(trace, selection)
        for warning in _warnings(trace, survey):
            print(f"{trace.path}: {safe_message(warning)}", file=sys.stderr)
        _check(options, survey)
        if options.dry_run:
            if options.declare:
                _show_topology(survey.topology)
            _show_messages(publishes(trace, selection))
            return EXIT_OK
        with Targets(options.to, lambda line: print(line, file=sys.stderr)) as targets:
            return _replay(options, targets, survey, publishes(trace, selection))
    except (OSError, ValueError, MiniBrokerClientError) as error:
        _report(error)
        return EXIT_ERROR


def _report(error: object) -> None:
    print(f"minibroker: {safe_message(error)}", file=sys.stderr)


def _warnings(trace: Trace, survey: TraceSummary) -> Iterator[str]:
    """Yield warnings about a truncated trace, recording gaps and conflicting declarations."""
    if trace.torn is not None:
        yield (
            f"line {trace.torn} is incomplete because the recording was interrupted; "
            "replaying up to that line"
        )
    for gap in survey.gaps:
        yield f"connection {gap.connection} was not recorded after {gap.at:.0f} ms: {gap.reason}"
    for event in survey.topology.changed:
        yield (
            f"{_describe(event)} was redeclared with different settings at {event.at:.0f} ms; "
            "using the first declaration"
        )


def _check(options: argparse.Namespace, survey: TraceSummary) -> None:
    if options.to is None and not options.dry_run:
        raise ValueError(
            "--to is required: pass a broker URL, or use --dry-run to preview the replay"
        )
    if survey.without_body and not options.fill:
        raise ValueError(
            f"{options.trace}: {survey.without_body} of {survey.messages} messages have no "
            "body because the trace was recorded with --no-bodies; use --fill to publish "
            "zero bytes of the same length"
        )


def _replay(
    options: argparse.Namespace,
    targets: Targets,
    survey: TraceSummary,
    messages: Iterator[Published],
) -> int:
    try:
        for vhost in sorted(survey.vhosts):
            targets.target(vhost)
        if options.declare:
            targets.declare(survey.topology)
    except DeclarationFailed as error:
        _report(f"{error}; use --no-declare to skip the declarations")
        return EXIT_FAILED
    with stopped_by_signals(EXIT_FAILED) as stopping:
        counts = replay(messages, targets, options.speed, time.monotonic, stopping.wait)
    print(counts)
    if stopping.is_set():
        print(f"interrupted by a signal; {survey.messages} messages were selected", file=sys.stderr)
    return EXIT_OK if counts.confirmed == survey.messages else EXIT_FAILED


def replay(
    messages: Iterable[Published],
    targets: Targets,
    speed: float | None,
    now: Callable[[], float],
    wait: Callable[[float], bool],
) -> Counts:
    """Publish each message when it is due (see `paced`), then wait for all confirms.

    If the connection is lost, the replay stops and the counts up to that point are returned.
    """
    try:
        for message in paced(messages, speed, now, wait):
            targets.publish(message)
        targets.wait_for_confirms()
    except (MiniBrokerClientError, OSError) as error:
        _report(error)
        targets.mark_lost()
    return targets.counts


# -- Dry run


def _show_topology(topology: Topology) -> None:
    for vhost, declared in topology.vhosts.items():
        for exchange in declared.exchanges.values():
            if not is_built_in(exchange):
                print(f"declare {_describe(exchange)} in virtual host {vhost!r}")
        for queue in declared.queues.values():
            print(f"declare {_describe(queue)} in virtual host {vhost!r}")
        for bound in declared.bindings.values():
            print(
                f"bind {'queue' if bound.to_queue else 'exchange'} {bound.destination!r} to "
                f"exchange {bound.source!r} with routing key {bound.routing_key!r} "
                f"in virtual host {vhost!r}"
            )


def _show_messages(messages: Iterable[Published]) -> None:
    for message in messages:
        print(
            f"{message.at:.3f} ms: publish {message.size} bytes to exchange {message.exchange!r} "
            f"with routing key {message.routing_key!r} in virtual host {message.vhost!r}"
        )


def _describe(event: ExchangeDeclared | QueueDeclared) -> str:
    if isinstance(event, ExchangeDeclared):
        return f"exchange {event.exchange!r} of type {printable(event.type)}"
    return f"queue {event.queue!r}"
