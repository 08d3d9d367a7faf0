"""Implements the plugin's fixtures. `real.pytest_option` is the equivalent for a real broker."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any, TypeAlias

import pytest

from ..clock import Clock, ManualClock, SystemClock
from ..common.advice import warn_at
from ..common.text_values import split_commas
from ..model.profile import DEFAULT, get_profile
from .faults.trigger import describe_unused
from .kit_broker import TestBroker
from .kit_vhost import TestVHost, VHostInspector
from .lint import describe
from .matching import require_list
from .patches.program_time import share_clock
from .snapshots import Snapshot

Topology: TypeAlias = "Callable[[TestBroker], object]"
STATES = pytest.StashKey["dict[tuple[Topology, str, bool, tuple[str, ...]], Snapshot]"]()
SETTINGS = ("profile", "clock", "memory_limit", "blocked_timeout", "data", "strict", "plugins")
CLOCKS = ("manual", "shared", "system")


def fresh_clock() -> ManualClock:
    """Create the clock for one test."""
    return ManualClock()


@contextmanager
def fresh_broker(
    request: pytest.FixtureRequest, clock: ManualClock, topology: Topology | None
) -> Iterator[TestBroker]:
    """Create the broker for one test, configured by its markers and the pytest options."""
    settings = {**_settings(request.config), **marker_settings(request)}
    kind = settings.pop("clock", "manual")
    if kind not in CLOCKS:
        raise pytest.UsageError(f"@pytest.mark.broker(clock={kind!r}): expected one of {CLOCKS}")
    if settings.get("data") is False:
        del settings["data"]
    if settings.get("data") is True:
        settings["data"] = Path(request.getfixturevalue("tmp_path")) / "broker"
    time: Clock = clock
    if kind == "system":
        time = SystemClock()
        clock.before_advance.append(_reject_advance)
        request.addfinalizer(lambda: clock.before_advance.remove(_reject_advance))
    if topology is not None and "data" not in settings:
        settings["state"] = _topology_snapshot(topology, request.config, settings)
    moving = share_clock(clock) if kind == "shared" else nullcontext()
    with moving, TestBroker(clock=time, **settings) as broker:
        if topology is not None and "data" in settings:
            topology(broker)
            broker.recorder.clear()
        yield broker


def _reject_advance() -> None:
    raise ValueError(
        "the clock cannot be advanced with clock='system': use clock='manual' or 'shared'"
    )


def _topology_snapshot(
    topology: Topology, config: pytest.Config, settings: dict[str, Any]
) -> Snapshot:
    """Return the snapshot that a topology function produces, cached for the test session."""
    states = config.stash.setdefault(STATES, {})
    options = {name: settings[name] for name in ("profile", "strict", "plugins")}
    key = (
        topology,
        get_profile(options["profile"]).name,
        bool(options["strict"]),
        tuple(options["plugins"]),
    )
    if key not in states:
        with TestBroker(**options) as broker:
            topology(broker)
            states[key] = broker.save()
    return states[key]


def marker_settings(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Return the settings from a test's `broker` markers. Raises UsageError for unknown ones."""
    settings: dict[str, Any] = {}
    for marker in reversed(list(request.node.iter_markers("broker"))):  # the closest marker wins
        if marker.args:
            raise pytest.UsageError(
                "@pytest.mark.broker only accepts keyword arguments: broker(profile='...')"
            )
        settings.update(marker.kwargs)
    for name in settings:
        if name not in SETTINGS:
            known = ", ".join(SETTINGS)
            raise pytest.UsageError(
                f"@pytest.mark.broker has no setting {name!r}; valid settings: {known}"
            )
    return settings


def _settings(config: pytest.Config) -> dict[str, Any]:
    """Return the broker settings from the command line and the pytest configuration."""
    profile: str = config.getoption("--minibroker-profile") or DEFAULT
    try:
        get_profile(profile)
    except ValueError as error:
        raise pytest.UsageError(f"--minibroker-profile: {error}") from None
    return {
        "profile": profile,
        "strict": config.getoption("--minibroker-strict") or config.getini("minibroker_strict"),
        "plugins": _ini_list(config, "minibroker_plugins"),
    }


def _ini_list(config: pytest.Config, name: str) -> list[str]:
    return split_commas(",".join(config.getini(name)))


def shared_broker(request: pytest.FixtureRequest) -> TestBroker:
    """Create the session-wide broker. Each pytest-xdist worker has its own."""
    return TestBroker(**_settings(request.config))


def fresh_vhost(_: pytest.FixtureRequest, broker: TestBroker) -> AbstractContextManager[TestVHost]:
    """Create a virtual host on the shared broker for one test."""
    return broker.fresh_vhost()


def check_after_test(
    request: pytest.FixtureRequest, target: VHostInspector, has_passed: bool
) -> None:
    """Fail a passing test if it has lint findings or, in strict mode, unused faults.

    A test that has already failed is not checked, because the failure explains the state that it
    left behind.
    """
    broker = target._broker
    unused = broker.faults.take_unused()
    if not has_passed:
        return
    problems = [_lint(request, target)]
    if broker.strict:
        problems.append(describe_unused(unused))
    else:
        broker.report_unused(unused)
    if any(problems):
        pytest.fail("\n".join(each for each in problems if each), pytrace=False)


def _lint(request: pytest.FixtureRequest, target: VHostInspector) -> str:
    """Return the formatted lint findings, or "" if lint is not enabled for this test."""
    marker = request.node.get_closest_marker("broker_lint")
    config = request.config
    if marker is None and not config.getoption("--minibroker-lint"):
        return ""
    given = {} if marker is None else marker.kwargs
    if marker is not None and (marker.args or given.keys() - {"ignore", "also"}):
        text = "@pytest.mark.broker_lint only accepts the keyword arguments ignore and also"
        warn_at(text, (str(request.node.path), request.node.location[1] + 1))
    findings = target.lint(
        [
            *require_list("ignore", given.get("ignore", ())),
            *_ini_list(config, "minibroker_lint_ignore"),
        ],
        [*require_list("also", given.get("also", ())), *_ini_list(config, "minibroker_lint_also")],
    )
    return describe(findings)
