"""The evidence in the report of a failed run: in brief, for one screen, and in full."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from ...model.message import Message
from ...processes.readiness import BEFORE_OUTPUT
from ..formatting import section
from .evidence import Cause, Run, name_of
from .output import UsualOutput
from .trial import Trial

MAX_STEPS, MAX_OUTPUT_LINES = 40, 200
"""The steps of a message, and the lines of a process, in a full report."""
BRIEF_FAILURE_LINES, BRIEF_OUTPUT_LINES = 4, 3
MIN_LINES = 2
"""The lines that remain of each section if a report is too long."""
MAX_WIDTH = 200
FAILED, STACKS = "The test failed with", "Stacks when the rerun was ended"


@dataclass(slots=True)
class Section:
    """A title, and the `count` lines around the one with the index `focus`."""

    title: str
    lines: list[str]
    count: int = MAX_OUTPUT_LINES
    focus: int = 0

    @property
    def shown(self) -> list[str]:
        """The title and the selected lines, with an ellipsis where others are omitted."""
        start = max(min(self.focus - self.count // 2, len(self.lines) - self.count), 0)
        lines = self.lines[start : start + self.count]
        if start:
            lines[0] = f"... {lines[0].lstrip()}"
        if start + self.count < len(self.lines):
            lines[-1] += " ..."
        return section(self.title, lines)


def _tail(title: str, lines: list[str], count: int) -> Section:
    return Section(title, lines, count, focus=len(lines))


class Details:
    """Describes a failed run. Create it before the next run, which clears the broker's history."""

    def __init__(self, run: Run, cause: Cause, has_history: bool) -> None:
        trial = run.trial
        assert trial.reference is not None
        usual = trial.reference.end
        self._run, self._end = run, trial.end
        self._usual = UsualOutput("\n".join([usual.test_output, *usual.outputs.values()]))
        messages = dict.fromkeys([trial.target_message, cause.message or trial.target_message])
        self._histories = [_history_of(trial, each) for each in messages if has_history]
        exited = {each._command for each in trial.end.exited}
        is_missing = bool(trial.end.missing)
        self._errors = {
            command: self._usual.last_error(text, is_fatal=command in exited or is_missing)
            for command, text in trial.end.outputs.items()
        }

    def errors(self) -> list[str]:
        """Return the application's last exception, for each process and for pytest's log."""
        sections = [Section(f"Last exception of {it}", lines) for it, lines in self._errors.items()]
        if not self._run.is_command:
            logged = self._usual.last_error(self._end.test_output, is_fatal=False)
            sections.append(Section("Last exception in the log", logged))
        return list(map(clip, _lines_of(sections)))

    def full(self) -> list[str]:
        """Return all evidence. `minibroker run` prints the output of its commands separately."""
        run = self._run
        if run.is_command:
            return _lines_of(self._brief_sections())
        outputs = (
            _tail(f"Output of {command} after the fault", text.splitlines(), MAX_OUTPUT_LINES)
            for command, text in self._end.outputs.items()
        )
        failures = Section(FAILED, "\n".join(run.failures).splitlines())
        stacks = Section(STACKS, run.stacks.text.splitlines())
        return _lines_of([*self._histories, failures, *outputs, stacks])

    def brief(self, max_lines: int) -> list[str]:
        """Return the main evidence. The longest sections are shortened to fit."""
        sections = self._brief_sections()
        while len(lines := _lines_of(sections)) > max_lines:
            longest = max(sections, key=lambda each: len(each.shown))
            if (count := len(longest.shown) - 1) <= MIN_LINES:
                break
            longest.count = count - 1
        return list(map(clip, lines))

    def _brief_sections(self) -> list[Section]:
        run = self._run
        histories = [replace(each) for each in self._histories]  # `brief` shortens them
        stacks = Section(STACKS, list(run.stacks.innermost))
        return [*histories, self._brief_failure(), *self._brief_outputs(), stacks]

    def _brief_failure(self) -> Section:
        failures = self._run.failures
        if self._end.exited:  # the error about an exit repeats the output of the process
            failures = [each.partition(BEFORE_OUTPUT)[0] for each in failures]
        text = "\n".join(failures)
        if self._run.is_command:
            error = self._usual.last_error(self._end.test_output, is_fatal=True)
            others = [each for each in self._usual.new_messages(text) if each not in error]
            return Section(FAILED, error + others[len(error) - BRIEF_FAILURE_LINES :])
        return Section(FAILED, text.splitlines(), BRIEF_FAILURE_LINES)

    def _brief_outputs(self) -> Iterator[Section]:
        for command, text in self._end.outputs.items():
            if not self._errors[command]:
                lines = self._usual.new_messages(text)
                yield _tail(f"New output of {command} after the fault", lines, BRIEF_OUTPUT_LINES)


def clip(line: str) -> str:
    """Shorten a line that would fill the screen by itself."""
    return line if len(line) <= MAX_WIDTH else f"{line[:MAX_WIDTH]}..."


def _lines_of(sections: Iterable[Section]) -> list[str]:
    return [line for each in sections for line in each.shown]


def _history_of(trial: Trial, message: Message) -> Section:
    """Return the steps of a message, one line each, with the focus on the fault."""
    assert trial.application is not None
    broker = trial.application.broker
    with broker._model.lock:
        trail = broker.recorder.find_trail(message)
        steps = [] if trail is None else [step.text for step in trail.root.all_steps()]
    at_fault = next((n for n, text in enumerate(steps) if text.startswith("fault ")), 0)
    return Section(f"History of {name_of(message)}", steps, MAX_STEPS, at_fault)
