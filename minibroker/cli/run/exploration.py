"""`minibroker run --explore`: explores a test command, and prints the report."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from textwrap import indent
from typing import Any

from ...common.real_time import monotonic
from ...common.safe_text import safe_message
from ...container.reruns import CommandRunner
from ...container.server_thread import ServerThread
from ...container.setup.option_values import concealed
from ...container.setup.run_broker import report, serve_options
from ...node.option_error import OptionError
from ...node.option_table import OPTIONS
from ...testing.explore.baseline import Baseline, open_baseline
from ...testing.explore.explorer import Explorer, Knowledge
from ...testing.explore.findings import COMMAND
from ...testing.explore.options import Options, parse_settings
from ...testing.explore.proof import add_unproven
from ...testing.explore.reasons import ALL_SKIPPED, OWN_FAULTS
from ...testing.explore.result import Exploration
from ...testing.explore.summary import Summary, to_record
from ...testing.explore.trial import Trial
from ...testing.formatting import pluralize
from .. import make_parser, setup_options
from .applications import show_output

UPDATE_BASELINE = "--update-baseline"
NO_TRAFFIC = "no --app published or received a message during the test"
RESET_HINT = "--reset COMMAND clears the applications' state before each run."


def explore(given: Mapping[str, Any], line: Sequence[str]) -> int:
    """Explore a test command, and return the exit status. Raises as `CommandRunner.run` does."""
    try:
        settings = parse_settings(given["explore_option"])
        options = Options.parse({"supervised": given["supervised"]} | settings)
    except (TypeError, ValueError) as error:
        raise OptionError(f"--explore-option: {error}") from None
    try:
        baseline = open_baseline(
            given["baseline"], Path(), given["update_baseline"], UPDATE_BASELINE
        )
    except ValueError as error:
        raise OptionError(str(error)) from None
    new_server = partial(ServerThread, lambda it: vars(make_parser().parse_args(["serve", *it])))
    runner, start = CommandRunner(*setup_options.resolve(given), line, new_server), monotonic()

    def show_progress(text: str) -> None:
        report(f"exploring: {text} ({monotonic() - start:.0f} s)")

    first = runner.run(Trial(options))
    if first.failed:
        show_output(first.reports)
        report(f"nothing was explored, because {runner.failure} without a fault")
        return runner.status
    if first.trial.end.has_own_faults or first.trial.application is None:
        result = Exploration(obstacle=OWN_FAULTS if first.trial.end.has_own_faults else NO_TRAFFIC)
    else:
        result = Explorer(first, runner.run, Knowledge(), show_progress).explore(given["case"])
    if not (result.obstacle or result.explored):
        result.obstacle = result.notice or ALL_SKIPPED
    for run in result.failed_runs if given["case"] else ():
        show_output(run.reports, None)
    return _conclude(result, options, baseline, given, line)


def _conclude(
    result: Exploration,
    options: Options,
    baseline: Baseline,
    given: Mapping[str, Any],
    line: Sequence[str],
) -> int:
    """Apply the baseline, print the summary, and return the exit status."""
    test, command = COMMAND + safe_message(shlex.join(line)), partial(_command_for, given, line)
    for each in [*result.findings, *result.doubts]:
        each.test, each.command = test, command(each.case)
        is_known = not given["case"] and baseline.entry_of(each, result.places) is not None
        each.is_accepted = not each.is_note and (is_known or given["update_baseline"])
    records = {test: to_record(result, options.pattern_use())}
    result.findings += add_unproven(records)
    summary = Summary(
        records, lambda text, **_: print(text), is_verbose=True, is_full=bool(given["case"])
    )
    sys.stderr.flush()
    summary.write_counts(summary.write_findings(), "", f" in the test, because {result.obstacle}")
    if result.notice and not result.explored:
        print(
            "Its cases are:", *(f"  {each}" for each in dict.fromkeys(result.open_cases)), sep="\n"
        )
    if result.detail:
        print(indent(result.detail, "  "), RESET_HINT, sep="\n")
    summary.write_warnings()
    if given["update_baseline"]:
        try:
            baseline.update(records)
        except OSError as error:
            raise OptionError(f"cannot write the baseline {baseline.path}: {error}") from None
        print(f"wrote {pluralize(baseline.entries, 'finding')} to {baseline.path}")
    elif not given["case"]:
        summary.write_baseline_changes(baseline, UPDATE_BASELINE)
    return int(result.has_problem or not result.explored)


def _without_password(option: str) -> str:
    secret = "|".join(each.name for each in OPTIONS if each.secret)
    return re.sub(rf"(?s)^(--user=[^:]*:|--(?:{secret})=).*", r"\1***", option)


def _command_for(given: Mapping[str, Any], line: Sequence[str], case: str) -> str:
    """Return the command that explores one case, or all cases for ""."""
    words = ["minibroker", "run", *map(_without_password, serve_options(given))]
    words += ["--case", case] if case else ["--explore"]
    words += setup_options.to_words({**given, "init": [*map(concealed, given["init"])]})
    for name in ("reset", "explore_option"):
        values = given[name] if isinstance(given[name], list) else filter(None, [given[name]])
        words += (word for each in values for word in (f"--{name.replace('_', '-')}", each))
    words += ["--supervised"] * given["supervised"]
    for each in given["app"]:
        words += ["--app", each.line, *(f"--wait-for={it}" for it in each.conditions)]
    return shlex.join([*words, "--", *line])
