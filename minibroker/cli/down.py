"""`minibroker down`: stops the broker of `minibroker up`, and with `-v` deletes its data."""

from __future__ import annotations

import argparse
import os
import sys
from contextlib import suppress
from pathlib import Path

from ..admin.projects import Project, all_projects, find_project
from ..common.userfiles import absolute_path
from ..container import project_control
from ..container.compose.discovery import project_files, variant_of
from ..errors import LogLocked
from ..node.option_error import OptionError


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker down`."""
    parser.description = "Stop the broker that `minibroker up` has started for this project."
    parser.epilog = "Exit status: 0 on success or if it was not running, 2 for any failure."
    parser.add_argument(
        "-v",
        "--volumes",
        action="store_true",
        help="also delete its messages, queues and users; a --data directory is never deleted",
    )
    parser.add_argument(
        "--compose",
        action="append",
        nargs="?",
        const="",
        metavar="FILE",
        help="the Compose file that was given to `minibroker up`",
    )
    parser.add_argument(
        "--project-directory", metavar="DIR", help="the project, even if DIR no longer exists"
    )
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    try:
        _down(options)
    except (LogLocked, OSError, ValueError) as error:
        print(f"minibroker down: {error}", file=sys.stderr)
        return 2
    return 0


def _down(options: argparse.Namespace) -> None:
    project, variant = _select(options)
    if not project.folder.is_dir():
        print(f"`minibroker up` has no broker and no data for {project}")
        _show_other_projects()
        return
    lock, was_running = project_control.stop(project)
    with lock:
        print(f"the broker of {project} {'has stopped' if was_running else 'is not running'}")
        project = Project.load(Path(project.directory))  # a starting broker may have changed it
        if project.run:  # it was killed
            project.run = {}
            project.save()
        if options.volumes:
            _delete(project, variant)
    if not was_running:
        _show_other_projects()


def _select(options: argparse.Namespace) -> tuple[Project, str | None]:
    """Return the project, and the variant of its data if the user has named a Compose file."""
    is_named, files = any(options.compose or ()), []
    if is_named or not options.project_directory:
        with suppress(OptionError):  # an invalid `.env` must not keep the broker running
            files = project_files(options.compose or [""], os.environ)
    variant = variant_of(files) if files and (is_named or variant_of(files)) else None
    own = Project.load(files[0].parent if files else Path.cwd())
    if options.project_directory:
        own = Project.load(absolute_path(options.project_directory))
    if variant is not None and not files[0].exists():
        raise ValueError(f"{files[0]} does not exist")
    if variant is not None or options.project_directory:
        return own, variant
    if found := find_project([Path(own.directory)]):
        return found, None
    enclosing = None if files or own.own_data else find_project()
    if enclosing and options.volumes:
        raise ValueError(
            f"this directory has no data of its own; to delete that of {enclosing}, run "
            f"`{enclosing.down_command()} -v`"
        )
    return enclosing or own, None


def _delete(project: Project, variant: str | None) -> None:
    """Delete the data of the named Compose file, or else of the last start or the default file."""
    if variant is None:
        variant = project.variant if project.variant in project.own_data else ""
    if (
        project.data
        and project.data not in project.own_data.values()
        and Path(project.data).exists()
    ):
        print(f"kept {project.data}, which was chosen with --data")
    if deleted := project_control.delete_data(project, variant):
        print(f"deleted {deleted}")
    for name, data in project.own_data.items():
        print(f"kept {data}, which belongs to {name or 'the default Compose file'}")


def _show_other_projects() -> None:
    """Name the projects that the user may have meant."""
    running, here = project_control.running_projects(), str(Path.cwd().resolve())
    for each in running:
        print(f"the broker of {each} is running; `{each.down_command()}` stops it")
    for each in all_projects():
        if each.started_in == here != each.directory and each.own_data and each not in running:
            print(f"{each} was started here; `{each.down_command()} -v` deletes its data")
