"""The baseline file, which accepts known findings so that only new ones fail a run."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, dataclass
from itertools import chain
from pathlib import Path
from typing import Any

from ...common.userfiles import parse_json_file
from .findings import COMMAND, GENERATED_NAME, UNPROVEN, Finding
from .proof import proof_key, proven_in

DEFAULT_NAME = "minibroker-baseline.json"


@dataclass(slots=True)
class Accepted:
    """One entry of the file."""

    cause: str
    subject: str
    tests: dict[str, str]
    """The tests that have shown the finding, each with its case."""

    def __str__(self) -> str:
        return f"{self.cause} ({self.subject})"


class Baseline:
    """The accepted findings of a project.

    Raises:
        ValueError: The file exists, but cannot be read or is not a baseline.
    """

    def __init__(self, path: Path, root: Path) -> None:
        self.path, self._root = path, root
        try:
            data = path.read_bytes() if path.exists() else b""
            items = parse_json_file(data)["findings"] if data.strip() else []
            self.entries = [Accepted(it["cause"], it["subject"], dict(it["tests"])) for it in items]
        except (OSError, ValueError, TypeError, KeyError) as error:
            reason = f"the key {error} is missing" if isinstance(error, KeyError) else error
            raise ValueError(f"cannot read the baseline {path}: {reason}") from None

    def entry_of(self, finding: Finding, places: Collection[str]) -> Accepted | None:
        """Return the entry that accepts a finding. `places` are the names in the finding's test.

        A name may be constant within a process, but not across them. An entry therefore also
        applies in the tests that it lists if its subject no longer occurs there.
        """
        same = [each for each in self.entries if each.cause == finding.cause]
        named = (each for each in same if not each.subject.startswith(GENERATED_NAME))
        renamed = (it for it in named if finding.test in it.tests and it.subject not in places)
        exact = (each for each in same if each.subject == finding.subject)
        return next(chain(exact, renamed), None)

    def fixed(self, records: Mapping[str, Mapping[str, Any]]) -> list[Accepted]:
        """Return the entries that no test shows any more. `records` are the results, by test."""
        found = [
            self.entry_of(Finding(**each), record["places"])
            for record in records.values()
            for each in record["findings"]
        ]
        return [it for it in self.entries if it not in found and not self._unchecked(it, records)]

    def _unchecked(
        self, entry: Accepted, records: Mapping[str, Mapping[str, Any]]
    ) -> dict[str, str]:
        """Return the tests of an entry that still exist, but have not passed their case."""
        proven = proven_in(records) if entry.cause == UNPROVEN else ()
        return {
            test: case
            for test, case in entry.tests.items()
            if proof_key(entry.subject, case) not in proven
            if (self._exists(test) if test not in records else _is_open(case, records[test]))
        }

    def _exists(self, test: str) -> bool:
        if test.startswith(COMMAND):
            return True
        file, _, names = test.partition("::")
        name = re.escape(names.partition("[")[0].rpartition("::")[2])
        path = self._root / file
        return path.is_file() and bool(re.search(rf"\b{name}\b".encode(), path.read_bytes()))

    def update(self, records: Mapping[str, Mapping[str, Any]]) -> None:
        """Write this run's findings, and keep those that it has not checked."""
        shown = [
            (finding, self.entry_of(finding, record["places"]))
            for record in records.values()
            for each in record["findings"]
            if not (finding := Finding(**each)).is_note
        ]
        entries: dict[tuple[str, str], dict[str, str]] = {}
        for entry in self.entries:
            again = {finding.test for finding, known in shown if known is entry}
            kept = self._unchecked(entry, records).items()
            entries[entry.cause, entry.subject] = {t: case for t, case in kept if t not in again}
        for finding, _ in shown:
            entries.setdefault((finding.cause, finding.subject), {})[finding.test] = finding.case
        self.entries = [
            Accepted(*key, dict(sorted(tests.items())))
            for key, tests in sorted(entries.items())
            if tests
        ]
        self._write(self.entries)

    def _write(self, entries: Iterable[Accepted]) -> None:
        text = json.dumps({"findings": list(map(asdict, entries))}, indent=2, ensure_ascii=False)
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.write_text(f"{text}\n", encoding="utf-8", newline="\n")


def open_baseline(path: str | Path | None, root: Path, may_create: bool, option: str) -> Baseline:
    """Read a baseline, relative to `root`. The default one need not exist.

    Raises:
        ValueError: The file is invalid, or is missing. The message names `option` as the remedy.
    """
    found = root / (path or DEFAULT_NAME)
    if path and not (found.exists() or may_create):
        raise ValueError(f"the baseline {found} does not exist: create it with {option}")
    return Baseline(found, root)


def _is_open(case: str, record: Mapping[str, Any]) -> bool:
    return bool(record["obstacle"]) or case in record["open_cases"]
