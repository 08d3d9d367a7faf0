"""Implements the plugin's fixtures. `real.pytest_option` is the equivalent for a real broker."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest

from ..clock import Clock, ManualClock, SystemClock
from ..model.profile import get_profile
from ..snapshots import Snapshot
from .kit_broker import AMQP_PORT, TestBroker, TestVHost
from .kit_vhost import VHostInspector, fail_for
from .lint import describe
from .matching import require_list
from .patches.addresses import patch_sockets, redirected
from .patches.installer import release
from .patches.program_time import share_clock
from .plugin_settings import (
    CLOCKS,
    SharedBroker,
    ini_list,
    marker_settings,
    option_settings,
    reject_advance,
)
from .plugin_state import SHARED

type Topology = Callable[[TestBroker], object]
STATES = pytest.StashKey["dict[tuple[Topology, str, bool, tuple[str, ...]], Snapshot]"]()
KIT_NAMES = frozenset({"AsyncBrokerTestCase", "BrokerTestCase", "TestBroker"})
"""The names through which a module uses the test kit without its fixtures."""


def clock_for(request: pytest.FixtureRequest) -> ManualClock:
    """Create the clock for one test, or return that of the shared broker if it uses no other."""
    if "broker" in request.fixturenames:
        return ManualClock()
    if "broker_server" in request.fixturenames:
        return _shared(request.config).clock
    clock = ManualClock()
    if _settings_for(request)["clock"] == "shared":  # there is no broker that would share it
        stack = ExitStack()
        stack.enter_context(share_clock(clock))
        request.addfinalizer(stack.close)
    return clock


def _settings_for(request: pytest.FixtureRequest) -> dict[str, Any]:
    return {**option_settings(request.config), **marker_settings(request.node)}


@contextmanager
def fresh_broker(
    request: pytest.FixtureRequest, clock: ManualClock, topology: Topology | None
) -> Iterator[TestBroker]:
    """Create the broker for one test, configured by its markers and the pytest options."""
    settings = _settings_for(request)
    kind = settings.pop("clock")
    if kind not in CLOCKS:
        raise pytest.UsageError(f"@pytest.mark.broker(clock={kind!r}): expected one of {CLOCKS}")
    if settings.get("data") is False:
        del settings["data"]
    if settings.get("data") is True:
        settings["data"] = Path(request.getfixturevalue("tmp_path")) / "broker"
    time: Clock = clock
    if kind == "system":
        time = SystemClock()
        clock._before_advance.append(reject_advance)
        request.addfinalizer(lambda: clock._before_advance.remove(reject_advance))
    if topology is not None and "data" not in settings:
        settings["state"] = _topology_snapshot(topology, request.config, settings)
    moving = share_clock(clock) if kind == "shared" else nullcontext()
    with moving, TestBroker(clock=time, **settings) as broker:
        if topology is not None and "data" in settings:
            topology(broker)
            broker.recorder.clear()
        shared = request.config.stash.get(SHARED, None)
        if shared and shared.serves_localhost and "broker_server" not in request.fixturenames:
            broker._shared_publishes = shared.watch_publishes()
        yield broker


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


class RedirectKeeper:
    """A plugin that keeps the run-wide redirect in place, or ends one that was only implied."""

    def __init__(self, end_if_implied: Callable[[], None] | None) -> None:
        self._end = end_if_implied

    def pytest_collectstart(self) -> None:
        """Patch the sockets again, because a conftest.py may have applied eventlet or gevent."""
        patch_sockets(self)

    def pytest_collectreport(self) -> None:
        """Patch the sockets again, because a module may have applied eventlet or gevent."""
        patch_sockets(self)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Leave the addresses of a suite that uses the test kit alone."""
        shared = _shared(session.config)
        if self._end is not None and not shared._brokers and any(map(_uses_kit, session.items)):
            self._end()
            shared.serves_localhost, shared.settings = False, option_settings(session.config)


def _uses_kit(item: Any) -> bool:
    definitions = getattr(getattr(item, "_fixtureinfo", None), "name2fixturedefs", {})
    functions = [getattr(item, "function", None), *(it[-1].func for it in definitions.values())]
    modules = [getattr(each, "__globals__", {}) for each in functions]
    return any(
        each.get("__package__") == __package__
        or any(
            getattr(each.get(name), "__module__", "").startswith("minibroker.")
            for name in KIT_NAMES
        )
        for each in modules
    )


def _shared(config: pytest.Config) -> SharedBroker:
    if SHARED not in config.stash:
        shared = config.stash[SHARED] = SharedBroker(config)
        config.add_cleanup(shared.close)
    return config.stash[SHARED]


@contextmanager
def shared_broker(request: pytest.FixtureRequest) -> Iterator[TestBroker]:
    """Provide the session-wide broker."""
    shared = _shared(request.config)
    broker = shared.broker
    with share_clock(shared.clock) if shared.settings["clock"] == "shared" else nullcontext():
        yield broker
    if shared.serves_localhost:  # fixtures that are torn down later may still connect
        fail_for(broker._take_mistakes())
    else:
        shared.close()


def redirect_localhost(config: pytest.Config, is_implied: bool) -> None:
    """Redirect connections for `amqp://localhost` to the session-wide broker until pytest exits.

    If exploration only implies the redirect, the suite was written for a real broker, and needs
    real time. That ends after collection if the suite turns out to use the test kit.
    """
    shared, stack = _shared(config), ExitStack()
    if shared.serves_localhost:
        return
    shared.serves_localhost = True
    if is_implied:
        shared.settings = option_settings(config, "system")
    stack.enter_context(redirected("localhost", AMQP_PORT, lambda: shared.broker.port))
    keeper = RedirectKeeper(stack.close if is_implied else None)
    stack.callback(release, keeper)
    config.add_cleanup(stack.close)
    config.pluginmanager.register(keeper)


def fresh_vhost(_: pytest.FixtureRequest, broker: TestBroker) -> AbstractContextManager[TestVHost]:
    """Create a virtual host on the shared broker for one test."""
    return broker.fresh_vhost()


def check_after_test(
    request: pytest.FixtureRequest, target: VHostInspector, has_passed: bool
) -> None:
    """Fail a passing test if it has lint findings, unused faults or misspelled queries.

    A test that has already failed gets only a remark, because the failure explains the state that
    it left behind.
    """
    mistakes = "\n".join(target._take_mistakes())
    if not has_passed:
        request.node.add_report_section("teardown", "mistakes at", mistakes)
    elif problems := "\n".join(filter(None, [_lint(request, target), mistakes])):
        pytest.fail(problems, pytrace=False)


def _lint(request: pytest.FixtureRequest, target: VHostInspector) -> str:
    """Return the formatted lint findings, or "" if lint is not enabled for this test."""
    marker = request.node.get_closest_marker("broker_lint")
    config = request.config
    if marker is None and not config.getoption("--minibroker-lint"):
        return ""
    given = {} if marker is None else marker.kwargs
    if marker is not None and (marker.args or given.keys() - {"ignore", "also"}):
        return "@pytest.mark.broker_lint only accepts the keyword arguments ignore and also"
    findings = target.lint(
        [
            *require_list("ignore", given.get("ignore", ())),
            *ini_list(config, "minibroker_lint_ignore"),
        ],
        [*require_list("also", given.get("also", ())), *ini_list(config, "minibroker_lint_also")],
    )
    return describe(findings)
