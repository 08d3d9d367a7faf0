"""`minibroker restart`: repeats the last `minibroker up`, with the project's current files."""

from __future__ import annotations

import argparse
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ...admin.projects import Project
from ...container.compose.discovery import project_files
from ...container.project import control
from ...container.project.broker import has_data
from ...container.project.lookup import locate
from .arguments import add_command, location_of, started_project
from .settings import Settings, resolve
from .stored_command import StoredCommand
from .up import start

_ADVICE = "run `minibroker down` and `minibroker up -d` with its options instead"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker restart`."""
    parser.description = (
        "Start this project's broker again in the background, with the options of its last "
        "`minibroker up` and the current Compose file. The data is kept. If the Compose file is "
        "invalid, or a script has changed, the broker is left running."
    )
    parser.epilog = "Exit status: 0 on success, 2 for any failure."
    parser.add_argument(
        "--compose-scripts",
        action=argparse.BooleanOptionalAction,
        help="whether to run the set-up scripts on this machine although they have changed",
    )
    add_command(parser, _run)


def _run(options: argparse.Namespace) -> int:
    project = started_project(location_of(options))
    if not project.command:
        cause = "was started by an earlier version" if project.vhost else "has never started"
        raise ValueError(f"the broker of {project} {cause}; {_ADVICE}")
    stored = StoredCommand.last_of(project)
    if stored.omitted:
        names = " and ".join(stored.omitted)
        raise ValueError(f"{names} may contain a password, and so is not stored; {_ADVICE}")
    named = _named_files(vars(options))
    with stored.repeated() as given:
        if not named <= _named_files({**given, "compose": given["compose"] or [""]}):
            raise ValueError(f"the broker was started with other files; {_ADVICE}")
        if options.compose_scripts is not None:
            given["compose_scripts"] = options.compose_scripts
        settings = resolve(project.reloaded(), given, is_quiet=True)
        _check_environment(project, stored, given, settings)
        if given["keep_login"] and not has_data(Path(settings.options["data"])):
            raise ValueError(f"the data with the users of --user has been deleted; {_ADVICE}")
        if not options.compose_scripts:
            _check_scripts(stored, settings)
        with control.stopped_for_restart(project):
            status = start({**given, "detach": True})
    if status:
        raise ValueError("the broker is stopped; correct the cause, and run this command again")
    return 0


def _named_files(given: Mapping[str, Any]) -> set[Path]:
    files = [*project_files(given["compose"] or (), os.environ), *(given["env_file"] or ())]
    return {each.resolve() for each in files}


def _check_environment(
    project: Project, stored: StoredCommand, given: Mapping[str, Any], settings: Settings
) -> None:
    """Reject a shell in which the same command would start another broker than before."""
    missing = sorted({*stored.variables} - {*os.environ, *settings.container.used_variables})
    if missing and settings.fingerprint.hashes["settings"] != stored.hashes["settings"]:
        raise ValueError(
            f"the broker was started with {', '.join(missing)} in the environment; set the same "
            f"variables here, or {_ADVICE}"
        )
    if added := stored.new_option_variables(settings):
        raise ValueError(
            f"this shell sets {', '.join(added)}, which would change the broker's options; use "
            f"the variables of its start, or {_ADVICE}"
        )
    if stored.service and not settings.container.service:
        raise ValueError(f"there is no Compose file with the service {stored.service}; {_ADVICE}")
    if (now := locate(given["compose"], given["env_file"] or ()).own).folder != project.folder:
        raise ValueError(f"the options of {project} now select the project {now}; {_ADVICE}")


def _check_scripts(stored: StoredCommand, settings: Settings) -> None:
    """Reject the scripts to which the user has not consented in their current form."""
    hashes = settings.fingerprint.scripts()
    changed = [name for name, each in hashes if each is None or each not in stored.scripts]
    if changed:
        raise ValueError(
            f"{' and '.join(changed)} may have changed since the last start, and would run on "
            "this machine, outside any container. Read the scripts, and pass --compose-scripts to "
            "run them or --no-compose-scripts to skip those of the Compose file"
        )
