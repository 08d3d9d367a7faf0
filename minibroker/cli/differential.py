"""`minibroker differential`: arguments and output for `minibroker.testing.differential`."""

from __future__ import annotations

import argparse
import json
import logging
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from ..broker.broker import Broker
from ..common.userfiles import expand_home, parse_json_file, read_bytes
from ..testing.differential.comparison import (
    BROKEN,
    DIFFERENT,
    EQUAL,
    UNSTEADY,
    Comparison,
    Outcome,
    announced_version,
    describe,
    nearest_profile,
)
from ..testing.differential.generate import generate
from ..testing.differential.program import Program
from ..testing.differential.raw_connection import Address, CannotConnect

EXIT_SAME, EXIT_DIFFERENT, EXIT_ERROR = 0, 1, 2
MAX_DIFFERENCES = 20
"""The run stops after this many differences, which already prove that the brokers disagree."""
REPORT_EVERY = 500
"""Number of programs between progress lines when the output is not a terminal."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker differential`."""
    parser.description = (
        "Run random client programs on two brokers and check that the clients observe the "
        "same results. A program that shows a difference is shrunk to a minimal example. The "
        "programs use uniquely named queues and exchanges and delete them afterwards. Even so, "
        "do not use a production broker."
    )
    parser.epilog = (
        "Exit status: 0 if the brokers behave the same, 1 if they differ, 2 for a usage "
        "error or an unreachable broker."
    )
    parser.add_argument(
        "--against",
        required=True,
        metavar="URL",
        help="the reference broker, such as amqp://guest:guest@host:5672/",
    )
    parser.add_argument(
        "--target",
        metavar="URL",
        help="the broker under test (default: start a MiniBroker with the profile closest to the "
        "reference broker's version)",
    )
    parser.add_argument(
        "--seed", type=int, default=1, metavar="N", help="seed of the first program (default: 1)"
    )
    parser.add_argument(
        "--programs", type=int, default=300, metavar="N", help="number of programs (default: 300)"
    )
    parser.add_argument(
        "--replay",
        type=expand_home,
        metavar="PATH",
        help="rerun a saved difference, or a directory of them, instead of random programs",
    )
    parser.add_argument(
        "--save",
        type=expand_home,
        metavar="DIR",
        help="save each difference as a file in this directory",
    )
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    try:
        programs = list(_programs(options))
        reference = Address.parse(options.against)
        version = announced_version(reference)
        with _target(options.target, version) as target:
            return _compare(options, programs, version, reference, Address.parse(target))
    except CannotConnect as error:
        print(f"minibroker: cannot connect: {error}", file=sys.stderr)
    except (OSError, ValueError) as error:
        print(f"minibroker: {error}", file=sys.stderr)
    return EXIT_ERROR


def _programs(options: argparse.Namespace) -> Iterator[Program]:
    if options.replay is None:
        yield from map(generate, range(options.seed, options.seed + options.programs))
        return
    path = Path(options.replay)
    for file in sorted(path.glob("*.json")) if path.is_dir() else [path]:
        try:
            saved = parse_json_file(read_bytes(file))
            is_difference = isinstance(saved, dict) and "program" in saved
            yield Program.from_json(saved["program"] if is_difference else saved)
        except ValueError as error:
            raise ValueError(f"{file}: {error}") from None


@contextmanager
def _target(url: str | None, version: str) -> Iterator[str]:
    """Yield the URL of the broker under test, starting a MiniBroker if no URL is given."""
    if url is not None:
        yield url
        return

    profile = nearest_profile(version)
    print(f"the reference broker reports version {version!r}: comparing with profile {profile}")
    # The programs provoke thousands of errors on purpose, so suppress the broker's log.
    logging.getLogger("minibroker").addHandler(logging.NullHandler())
    with Broker(profile=profile) as broker, broker.listen("127.0.0.1", 0) as server:
        yield server.url


def _compare(
    options: argparse.Namespace, programs: list[Program], version: str, *ends: Address
) -> int:
    counts: Counter[str] = Counter()
    with closing(Comparison(*ends)) as comparison:
        for outcome in map(comparison.compare, programs):
            counts[outcome.kind] += 1
            if outcome.difference is not None:
                _report(outcome, version, options.save)
            _progress(counts, len(programs))
            if counts[DIFFERENT] >= MAX_DIFFERENCES:
                break
    print(_summary(counts))
    return EXIT_DIFFERENT if counts[DIFFERENT] else EXIT_SAME


def _report(outcome: Outcome, version: str, directory: str | None) -> None:
    assert outcome.difference is not None
    print(describe(outcome.program, outcome.difference), flush=True)
    if directory is not None:
        path = Path(directory)
        path.mkdir(parents=True, exist_ok=True)
        saved = json.dumps({"version": version, **outcome.as_json()}, indent=1)
        (path / f"seed-{outcome.program.seed}.json").write_text(saved + "\n", encoding="utf-8")


def _progress(counts: Counter[str], programs: int) -> None:
    done = counts.total()
    if sys.stderr.isatty():
        end = "\n" if done == programs else "\r"
        print(f"{done} of {programs}: {_summary(counts)}", end=end, file=sys.stderr, flush=True)
    elif done % REPORT_EVERY == 0:
        print(f"{done} of {programs}: {_summary(counts)}", file=sys.stderr, flush=True)


def _summary(counts: Counter[str]) -> str:
    kinds = [EQUAL, DIFFERENT, *(kind for kind in (UNSTEADY, BROKEN) if counts[kind])]
    return ", ".join([f"{counts.total()} programs", *(f"{counts[kind]} {kind}" for kind in kinds)])
